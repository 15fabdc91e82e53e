//! A button acts on what its page showed, while workers run.

use inbox_test_support::{Database, inbox::Session, wait_for};

use crate::{Console, assert_says, browser::Browser, cluster, field, workers::with_workers};

pub const ORDERINGS: [&str; 3] = ["arrival", "position", "conditions"];

/// An order of each ordering, with a dead payment and so many waiting shipments.
pub fn stuck_orders(shipments: i32) -> (Database, Console) {
    let database = Database::on(cluster());
    let orders = ORDERINGS.map(|it| format!("SELECT pg_temp.stuck('{it}', {shipments});"));
    database.execute(&[include_str!("orders.sql"), &orders.concat()].concat());
    let console = Console::new(&database, &[]);
    (database, console)
}

/// A worker needs luck to get between two transactions. This writes each of its chances into the ledger.
const NOTE_CHANCES: &str = "
    CREATE FUNCTION note_chance() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        INSERT INTO ledger SELECT idempotence_id || ' could run' FROM sequenced_message WHERE id = NEW.id AND state = 'READY';
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER note_chance AFTER UPDATE ON sequenced_message INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.state = 'READY') EXECUTE FUNCTION note_chance()";

const SKIPPED: &str = "SELECT count(*) FROM sequenced_message WHERE state = 'SKIPPED'";

fn fail_mails(database: &Database, first: i32, last: i32) {
    database.execute(&format!(
        "SELECT inbox_record_failure('mail', to_char(n, 'FM00'), payload_text => '', error => 'bounced', max_attempts => 1)
         FROM generate_series({first}, {last}) AS n"
    ));
}

fn mails(number: i32) -> (Database, Console) {
    let database = Database::on(cluster());
    fail_mails(&database, 1, number);
    let console = Console::new(&database, &[]);
    (database, console)
}

fn first_mails(number: i32) -> Vec<String> {
    (1..=number).map(|it| format!("{it:02}")).collect()
}

#[test]
fn no_ticked_message_runs_when_its_predecessor_is_skipped_too() {
    let (database, console) = stuck_orders(1);
    database.execute(NOTE_CHANCES);
    let browser = Browser::new();
    let effects = with_workers(&database, &ORDERINGS, || {
        for ordering in ORDERINGS {
            browser.open(&console.url(&format!("/messages?name={ordering}")));
            browser.run(
                "document.querySelectorAll('[type=checkbox]').forEach(it => it.click());
                 document.querySelector('[name=skip][value=selected]').click()",
            );
            browser.wait_for("This cannot be undone.");
            browser.click("Skip and delete 2 messages");
            browser.wait_for("Skipped ");
        }
    });
    assert_eq!(effects, [""; 0]);
    assert_eq!(database.value::<i64>(SKIPPED), 6);
}

#[test]
fn none_runs_if_they_are_more_than_one_transaction_takes() {
    let (database, console) = stuck_orders(110);
    database.execute(NOTE_CHANCES);
    let browser = Browser::new();
    let effects = with_workers(&database, &ORDERINGS, || {
        browser.open(&console.url("/messages"));
        browser.run("document.querySelector('[name=skip][value=all]').click()");
        browser.wait_for("This cannot be undone.");
        browser.click("Skip and delete 333 messages");
        browser.wait_for("Skipped ");
    });
    assert_eq!(effects, [""; 0]);
    assert_eq!(database.value::<i64>(SKIPPED), 333);
}

/// Asks to skip all messages, and returns the form that confirms it.
fn ask_to_skip_all(console: &Console) -> String {
    let (_, question) = console.post("/messages", "skip=all");
    answer("selected", &question)
}

/// Returns the form that a button of a question sends.
fn answer(button: &str, question: &str) -> String {
    let [targets, quiet] = ["targets", "quiet_contexts"].map(|it| field(question, it));
    format!("skip={button}&confirmed=yes&targets={targets}&quiet_contexts={quiet}")
        .replace(' ', "+")
}

fn ship(database: &Database, id: &str) {
    database.execute(&format!(
        "SELECT inbox_put('conditions', '{id}', 'conditions-order', '', 'shipped')"
    ));
}

#[test]
fn a_context_is_asked_about_again_if_a_message_has_begun_to_wait() {
    let (database, console) = stuck_orders(0);
    let confirmation = ask_to_skip_all(&console);
    ship(&database, "first");
    let (status, question) = console.post("/messages", &confirmation);
    for text in [
        "Skip 1 message? Skipped 2 messages. The following is not skipped yet",
        "1 waiting message will then run: shipped first",
    ] {
        assert_says((status, question.clone()), text);
    }
    assert_eq!(with_workers(&database, &ORDERINGS, || {}), [""; 0]);

    // The same holds after "Skip it too".
    let (_, question) = console.post("/messages", &answer("successors", &question));
    ship(&database, "second");
    let (status, question) = console.post("/messages", &answer("selected", &question));
    assert_says((status, question.clone()), "will then run: shipped second");
    assert_eq!(database.value::<i64>(SKIPPED), 2);

    // Accepting that the context goes on ends the questions.
    ship(&database, "third");
    assert_says(
        console.post("/messages", &answer("selected", &question)),
        "Skipped 2 messages.",
    );
    let effects = with_workers(&database, &ORDERINGS, || {});
    assert_eq!(effects, ["second", "third"]);
}

#[test]
fn a_poll_takes_no_waiting_message_out_of_a_skip() {
    let (database, console) = stuck_orders(0);
    let mut handler = Session::new(&database);
    handler.run("BEGIN; UPDATE sequence_instance SET state = state");
    database.execute("SELECT inbox_put('arrival', 'incoming', 'arrival-order', '')");
    handler.rollback();
    let state = "SELECT state::text FROM sequenced_message WHERE idempotence_id = 'incoming'";
    assert_eq!(database.value::<String>(state), "INCOMING");
    let path = "/messages?name=arrival";
    let (_, list) = console.get(path);
    database.execute("SELECT inbox_poll('arrival')");
    assert_eq!(database.value::<String>(state), "WAITING");
    database.execute("SELECT inbox_put('arrival', 'later', 'arrival-order', '')");
    let form = format!("skip=all&skip_shown=2&until={}", field(&list, "until"));
    let question = console.post(path, &form);
    assert_says(question.clone(), "Skip 2 messages?");
    assert_says(question, "1 waiting message will then run: arrival later");
}

#[test]
fn what_workers_do_before_the_answer_saves_no_message() {
    let (database, console) = stuck_orders(1);
    database.execute("SELECT inbox_retry(id) FROM inbox_dead_letters");
    // While a handler holds the context, a put leaves the place of its message to the next poll.
    let mut handler = Session::new(&database);
    handler.run("BEGIN; UPDATE sequence_instance SET state = state");
    database.execute("SELECT inbox_put('arrival', 'incoming', 'arrival-order', '')");
    handler.rollback();
    let confirmation = ask_to_skip_all(&console);
    database.execute(
        "SELECT inbox_record_failure('arrival', id, context, error => 'again', backoff => '0') FROM inbox_poll('arrival', 1);
         SELECT inbox_take('conditions', id, context, type => type), inbox_done() FROM inbox_poll('conditions', 1)",
    );
    assert_says(
        console.post("/messages", &confirmation),
        "Skipped 6 messages. 1 message had already changed.",
    );
    assert_eq!(with_workers(&database, &ORDERINGS, || {}), [""; 0]);
}

#[test]
fn a_predecessor_stays_if_its_selected_successor_does() {
    let (database, console) = stuck_orders(0);
    database.execute(
        "SELECT inbox_put('position', n::text, 'position-order', '', \"position\" => n) FROM generate_series(2, 103) AS n;
         SELECT inbox_fail_message(id, 'refused') FROM inbox_messages WHERE idempotence_id = '103'",
    );
    let confirmation = ask_to_skip_all(&console);
    database.execute("SELECT inbox_retry(id) FROM inbox_messages WHERE idempotence_id = '103'");
    assert_says(
        console.post("/messages", &confirmation),
        "Skipped 2 messages. 102 messages could not be skipped, because a later one",
    );
    assert_eq!(with_workers(&database, &ORDERINGS, || {}), [""; 0]);
}

#[test]
fn enter_in_a_checkbox_presses_no_button() {
    let (database, console) = mails(6);
    let browser = Browser::new();
    let effects = with_workers(&database, &["mail"], || {
        browser.open(&console.url("/messages?status=dead"));
        browser.run("document.querySelectorAll('[type=checkbox]')[4].focus()");
        browser.press(" \u{e007}");
        // The tick is still there, and its own button works.
        browser.click("Retry");
        browser.wait_for("Dead letters 5");
    });
    assert_eq!(effects, ["02"]);
}

#[test]
fn a_button_with_a_count_leaves_out_later_failures() {
    let (database, console) = mails(0);
    let browser = Browser::new();
    for (path, button) in [
        ("/", "Retry 6 bounced"),
        ("/messages?status=dead", "Retry 6 bounced"),
        ("/messages", "Retry 6"),
    ] {
        fail_mails(&database, 1, 6);
        let effects = with_workers(&database, &["mail"], || {
            browser.open(&console.url(path));
            // With the focus in it, the page is not refreshed.
            browser.run("document.querySelector('main a').focus()");
            fail_mails(&database, 7, 46);
            browser.click(button);
            browser.wait_for("Retried ");
        });
        assert_eq!(effects, first_mails(6), "{path}");
        database.execute("SELECT inbox_reset(); TRUNCATE ledger");
    }
}

#[test]
fn a_button_with_a_count_acts_on_the_page_that_an_action_has_returned() {
    let (database, console) = mails(2);
    let browser = Browser::new();
    browser.open(&console.url("/messages"));
    browser.click("Retry 2");
    browser.wait_for("Retried 2 messages.");
    // With the focus in it, the page is not refreshed.
    browser.run("document.querySelector('main a').focus()");
    browser.click("Skip 2");
    browser.click("Skip 2 messages");
    browser.wait_for("Skipped 2 messages.");
    assert_eq!(database.value::<i64>(SKIPPED), 2);
}

#[test]
fn a_failure_that_was_not_committed_yet_is_not_retried_unseen() {
    let (database, console) = mails(6);
    let mut worker = Session::new(&database);
    worker.run(
        "BEGIN; SELECT inbox_record_failure('mail', 'slow', payload_text => '', max_attempts => 1)",
    );
    let (_, page) = console.get("/messages");
    worker.commit();
    let (until, shown) = (field(&page, "until"), field(&page, "retry_shown"));
    let form = format!("retry=all&until={until}&retry_shown={shown}");
    assert_says(console.post("/messages", &form), "Nothing was changed");
    assert_eq!(with_workers(&database, &["mail"], || {}), [""; 0]);
}

#[test]
fn a_double_click_tries_only_ten() {
    let (database, console) = mails(40);
    let browser = Browser::new();
    let effects = with_workers(&database, &["mail"], || {
        browser.open(&console.url("/"));
        let until = browser.run("return document.querySelector('[name=until]')?.value ?? ''");
        browser.double_click("Retry 10 first bounced");
        browser.wait_for("Retried 10 messages.");
        // Without the script, a browser sends the form twice.
        let form = format!("retry=first&until={}", until.as_str().unwrap());
        console.post("/?status=dead&kind=consumer&name=mail&error=bounced", &form);
    });
    assert_eq!(effects, first_mails(10));
    assert_says(console.get("/"), "all 10 took effect");
}

#[test]
fn the_filter_only_narrows_a_list_and_shows_its_conditions() {
    let (database, console) = stuck_orders(2);
    fail_mails(&database, 1, 3);
    let context: i64 = database.value("SELECT inbox_sequence('position', 'position-order')");
    let browser = Browser::new();
    let effects = with_workers(&database, &["mail", "arrival", "position"], || {
        for (query, conditions) in [
            (
                &*format!("context={context}"),
                &["Context: position-order"][..],
            ),
            (
                "status=dead&kind=consumer&error=bounced",
                &["Kind: messages without a context", "Error: bounced"],
            ),
        ] {
            browser.open(&console.url(&format!("/messages?{query}")));
            browser.run("document.body.dataset.old = ''");
            browser.click("Filter");
            wait_for("the new page", || {
                let is_new =
                    "return document.readyState == 'complete' && !('old' in document.body.dataset)";
                (browser.run(is_new) == true).then_some(())
            });
            let all = browser.run(
                "return [...document.querySelectorAll('[name=skip][value=all]')].pop().innerText",
            );
            assert!(all.as_str().unwrap().ends_with(" 3"), "{query}: {all}");
            for condition in conditions {
                browser.wait_for(condition);
            }
        }
        browser.click("Retry 3");
        browser.wait_for("Retried 3 messages.");
    });
    assert_eq!(effects, first_mails(3));

    // A search stays exact when its match is gone, unless it is edited.
    let within = "/messages?within=search%3Darrival-ship%26exact%3Dtrue";
    assert_says(
        console.get(&format!("{within}&search=arrival-ship")),
        "No messages match.",
    );
    assert_says(
        console.get(&format!("{within}&search=arrival-shipp")),
        "Skip 2",
    );
}
