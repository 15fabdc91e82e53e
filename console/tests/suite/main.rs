//! The console in a real browser, on a real server.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod began;
mod browser;
mod buttons;
mod causes;
mod closing;
mod compatibility;
mod growth;
mod headlines;
mod limits;
mod needs_cpu;
mod outage;
mod pause;
mod protocol;
mod proxy;
mod repairs;
mod search;
mod shared_types;
mod skipped;
mod source;
mod trials;
mod truth;
mod workers;

use std::{
    fs,
    path::Path,
    process::{Child, Command},
    sync::OnceLock,
    thread,
};

use inbox_test_support::{Database, inbox::Session, start_cluster_with, wait_for};
use serde_json::json;
use throwaway_cluster::Cluster;

use crate::browser::{Browser, request, spawn};

const INBOX: &str = include_str!("../../../client/inbox.sql");

/// The server of this program. It needs no installed extension.
fn cluster() -> &'static Cluster {
    static CLUSTER: OnceLock<Cluster> = OnceLock::new();
    CLUSTER.get_or_init(|| start_cluster_with(INBOX))
}

/// A running console.
struct Console {
    process: Child,
    /// Its address and port.
    host: String,
    /// The secret at the start of each path, such as `/5f3a…`. It is empty behind a proxy.
    prefix: String,
}

impl Console {
    fn new(database: &Database, options: &[&str]) -> Self {
        Self::connect(database.dsn(), options)
    }

    fn connect(dsn: &str, options: &[&str]) -> Self {
        Self::start(Self::command(dsn).args(options))
    }

    fn command(dsn: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sequential-inbox-console"));
        command.args([dsn, "--listen", "127.0.0.1:0"]);
        command
    }

    fn start(command: &mut Command) -> Self {
        let (process, address) = spawn(command, "http://");
        let address = address.trim_start_matches("http://");
        let (host, root) = address.split_at(address.find('/').unwrap());
        Self {
            process,
            host: host.to_owned(),
            prefix: root.trim_end_matches('/').to_owned(),
        }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{}{path}", self.host, self.prefix)
    }

    fn get(&self, path: &str) -> (u16, String) {
        let Self { host, prefix, .. } = self;
        let prefix = if path == "/healthz" { "" } else { prefix };
        let head = format!("GET {prefix}{path} HTTP/1.1\r\nHost: {host}");
        request(host, &head, "").unwrap()
    }

    /// Sends a form, as a browser does.
    fn post(&self, path: &str, form: &str) -> (u16, String) {
        let Self { host, prefix, .. } = self;
        let head = format!(
            "POST {prefix}{path} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nContent-Type: application/x-www-form-urlencoded"
        );
        request(host, &head, form).unwrap()
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// The shop of `make console`.
const SHOP: &str = include_str!("../../example.sql");

/// Defines `pg_temp.crash(consumer)`.
const CRASH: &str = include_str!("crash.sql");

fn shop() -> Database {
    let database = Database::on(cluster());
    database.execute(SHOP);
    database
}

/// Runs the statements in a new database, and then starts a console.
fn console_after(statements: &str) -> (Database, Console) {
    let database = Database::on(cluster());
    database.execute(statements);
    let console = Console::new(&database, &[]);
    (database, console)
}

/// Returns the text of each card of the overview.
fn cards(console: &Console) -> Vec<String> {
    let (status, page) = console.get("/");
    assert_eq!(status, 200, "{page}");
    let cards = page.split("<p class=\"count\">").skip(1);
    let cards = cards.map(|it| visible(it.split("</li>").next().unwrap()));
    cards.collect()
}

/// Checks how each card of the overview starts, and that there are no others.
fn assert_cards(console: &Console, expected: &[&str]) {
    let found = cards(console);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (card, start) in found.iter().zip(expected) {
        assert!(card.starts_with(start), "{start}: {found:#?}");
    }
}

/// A database whose name looks good in a picture.
fn named(name: &str) -> Database {
    let create = format!("CREATE DATABASE {name} TEMPLATE inbox_template");
    cluster().sql("postgres", &create).unwrap();
    Database::named(cluster(), name)
}

/// Returns the words of some HTML.
fn visible(html: &str) -> String {
    let texts = html.split('<').map(|it| it.rsplit('>').next().unwrap());
    let words: Vec<_> = texts.flat_map(str::split_whitespace).collect();
    words.join(" ")
}

/// Checks that a response is a page with these words.
#[track_caller]
fn assert_says((status, page): (u16, String), text: &str) {
    let page = visible(&page);
    assert!(
        status == 200 && page.contains(text),
        "{status}, {text}: {page}"
    );
}

/// axe-core finds what people with bad eyes, a screen reader or a keyboard cannot use. The pictures
/// in `target/console` are those of the documentation.
fn inspect(browser: &Browser, name: &str) {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    fs::create_dir_all(target.join("console")).unwrap();
    let picture = target.join(format!("console/{name}.png"));
    fs::write(picture, browser.screenshot()).unwrap();
    let axe = fs::read_to_string(target.join("axe/node_modules/axe-core/axe.min.js"));
    let check = format!(
        "{}; return axe.run().then(it => it.violations.map(it => [it.id, it.nodes.map(it => it.html)]))",
        axe.expect("scripts/setup/browser.sh has installed axe-core")
    );
    assert_eq!(browser.run(&check), json!([]), "{name}");
    let is_too_wide = "return document.documentElement.scrollWidth > innerWidth";
    assert_eq!(browser.run(is_too_wide), false, "{name}");
}

/// The same for the page that is open, on a phone in the dark and on a desk in the light.
fn inspect_both(browser: &Browser, name: &str) {
    for (scheme, width, height) in [("dark", 390, 900), ("light", 1100, 700)] {
        browser.prefer(scheme);
        browser.resize(width, height);
        inspect(browser, &format!("{name}-{scheme}"));
    }
}

/// Returns the value of the first field of this name.
fn field<'a>(page: &'a str, name: &str) -> &'a str {
    let (_, rest) = page
        .split_once(&format!("name=\"{name}\" value=\""))
        .unwrap();
    rest.split('"').next().unwrap()
}

#[test]
fn an_operator_finds_a_stuck_order_and_retries_its_dead_letter() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let browser = Browser::new();
    browser.open(&console.url("/"));
    browser.tab_to("Find");
    browser.press("4711\u{e007}");
    browser.wait_for("Search for “4711”");
    browser.click("order-4711");
    browser.wait_for("It waits for order.paid, which has failed (the bank does not answer)");

    browser.click("Skip order.paid paid-4711");
    browser.wait_for("2 waiting messages will then run");
    browser.resize(900, 620);
    inspect(&browser, "skip-light");
    browser.click("Cancel");
    browser.wait_for("It waits for order.paid");

    browser.tab_to("Retry order.paid paid-4711");
    browser.press("\u{e007}");
    browser.wait_for("Retried 1 message.");
    browser.wait_for("order.paid, which is ready, but no consumer has fetched it");

    let mut consumer = Session::new(&database);
    let order = consumer.value("SELECT inbox_sequence('order', 'order-4711')", &[]);
    assert_eq!(
        consumer.drain(order),
        ["paid-4711", "shipped-4711", "delivered-4711"]
    );
    browser.wait_for("This context is complete.");

    browser.click("Overview");
    browser.click("13 dead letters");
    for name in [
        "Select billing invoice-41",
        "Select billing invoice-42",
        "Skip",
    ] {
        browser.click(name);
    }
    browser.wait_for("Skip 2 messages?");
    browser.click("Cancel");
    browser.click("Skip billing invoice-43");
    browser.wait_for("Skip 1 message?");
    browser.wait_for("billing invoice-43");
    browser.click("Skip and delete 1 message");
    browser.wait_for("Skipped 1 message.");
    let skipped = "SELECT array_agg(idempotence_id) FROM sequenced_message WHERE state = 'SKIPPED'";
    assert_eq!(database.value::<Vec<String>>(skipped), ["invoice-43"]);
}

/// What an operator types may differ from the id in its prefix, its letter case and its separators.
#[test]
fn one_search_finds_everything() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let order = database.value::<i64>("SELECT inbox_sequence('order', 'order-4711')");
    let order = format!("/contexts/{order}\"");
    for search in [
        "4711",
        "order 4711",
        "Order-4711",
        "ORDER_4711",
        "%23471",
        "paid-4711",
    ] {
        let (status, page) = console.get(&format!("/contexts?search={}", search.replace(' ', "+")));
        // An exact match opens the context.
        assert!(status == 303 || page.contains(&order), "{search}: {page}");
    }
    for (search, message) in [("Invoice+4711", "invoice-4711"), ("INVOICE-7", "invoice-7")] {
        let (_, page) = console.get(&format!("/contexts?search={search}"));
        assert!(
            page.contains(&format!("<bdi>{message}</bdi>")),
            "{search}: {page}"
        );
    }
    // A packed claim only tells between which times it was made.
    database.execute(
        "INSERT INTO inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages)
         VALUES (0, 'READY', 0, '2026-01-01 10:00+00', '2026-01-01 10:40+00', 1, 1);
         UPDATE inbox_claim_ring SET runs = _inbox_ready_runs();
         SELECT _inbox_write_pages(0, 1, ARRAY(SELECT _inbox_hash(salt, 'billing', 'old-1') FROM inbox_claim_ring))",
    );
    let (_, page) = console.get("/contexts?search=old-1");
    assert!(
        page.contains("between 2026-01-01 10:00 and 2026-01-01 10:40 UTC"),
        "{page}"
    );
    // What is stuck comes first, and the last page ends.
    let mut found = Vec::new();
    let mut next = Some("/contexts?search=order".to_owned());
    while let Some(path) = next {
        let (_, page) = console.get(&path);
        let ids = page
            .split("/contexts/")
            .skip(1)
            .map(|it| it.split('"').next().unwrap().to_owned());
        found.extend(ids);
        next = link(&page, "Next page");
    }
    assert_eq!(found.len(), 130);
    let stuck = "SELECT array_agg(DISTINCT sequence_instance_id::text) FROM inbox_messages WHERE name = 'order'";
    let stuck: Vec<String> = database.value(stuck);
    let mut first = found[..stuck.len()].to_vec();
    first.sort();
    assert_eq!(first, stuck);
}

/// Returns the address of a link.
fn link(page: &str, text: &str) -> Option<String> {
    let before = page.split(&format!("\">{text}</a>")).next()?;
    let href = before.rsplit("href=\".").next()?;
    (before.len() < page.len()).then(|| href.replace("&amp;", "&"))
}

#[test]
fn each_number_of_the_overview_leads_to_its_list() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let (_, page) = console.get("/");
    let mut links = 0;
    for cell in page.split("<td class=\"right ").skip(1) {
        let Some((_, link)) = cell.split("</td>").next().unwrap().split_once("href=\".") else {
            continue;
        };
        let (path, number) = link.trim_end_matches("</a>").split_once("\">").unwrap();
        let (_, list) = console.get(&path.replace("&amp;", "&"));
        assert_eq!(
            list.matches("<th scope=\"row\"><input").count(),
            number.parse::<usize>().unwrap(),
            "{path}"
        );
        links += 1;
    }
    assert_eq!(links, 13);
}

#[test]
fn a_long_list_has_pages_and_actions_for_all() {
    let database = shop();
    database.execute("SELECT inbox_fail('mail', 'mail-' || id, error => 'bounced') FROM generate_series(1, 120) AS id");
    let console = Console::new(&database, &[]);
    let path = "/messages?status=dead&name=mail";
    let mut found = Vec::new();
    let mut next = Some(path.to_owned());
    while let Some(path) = next {
        let (_, page) = console.get(&path);
        found.extend(
            page.split("Select mail ")
                .skip(1)
                .map(|it| it.split('"').next().unwrap().to_owned()),
        );
        next = link(&page, "Next page");
    }
    let all = found.len();
    found.sort();
    found.dedup();
    assert_eq!((all, found.len()), (120, 120));

    let (_, page) = console.post(path, "skip=all");
    assert!(
        page.contains("Skip 120 messages?") && page.contains("and 110 more"),
        "{page}"
    );
    // A message that fails now was not meant.
    database.execute("SELECT inbox_fail('mail', 'late')");
    let targets = field(&page, "targets").replace(' ', "+");
    let (_, page) = console.post(
        path,
        &format!("skip=selected&confirmed=yes&targets={targets}"),
    );
    assert!(
        page.contains("Skipped 120 messages.") && page.contains("Select mail late"),
        "{page}"
    );
}

#[test]
fn a_question_names_its_target_and_what_happens_next() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let target = |table: &str, version: &str, condition: &str| -> String {
        database.value(&format!(
            "SELECT concat_ws('/', id, {version}) FROM {table} WHERE {condition}"
        ))
    };
    let changed = "extract(epoch FROM state_changed_at)";
    let paid = target("sequenced_message", changed, "idempotence_id = 'paid-4711'");
    let entry = target("sequenced_message", changed, "idempotence_id = 'entry-6'");
    let account = target(
        "sequence_instance",
        "state, next_position",
        "context_id = 'account-12'",
    );
    for (form, texts) in [
        (
            format!("skip={paid}"),
            vec![
                "order.paid paid-4711, context order-4711",
                "2 waiting messages will then run:</p><ul><li>order.shipped shipped-4711",
            ],
        ),
        (
            format!("force={entry}"),
            vec!["account.entry entry-6, context account-12, position 6"],
        ),
        (
            format!("skip_gap={account}"),
            vec![
                "account account-12",
                "This skips position 4. account.entry entry-5, at position 5, will then run.",
            ],
        ),
        (
            format!("close={account}"),
            vec!["account account-12: 3 waiting, 0 ready, 0 failed."],
        ),
    ] {
        let (_, page) = console.post("/contexts/1", &form);
        let page = page
            .replace("<bdi>", "")
            .replace("</bdi>", "")
            .replace("<strong>", "")
            .replace("</strong>", "");
        for text in texts {
            assert!(page.contains(text), "{text}: {page}");
        }
    }
}

#[test]
fn a_failure_holds_back_its_context_by_arrival() {
    let (_database, console) = console_after(
        "SELECT inbox_declare_sequence('customer', ordering => 'arrival');
         SELECT inbox_fail('customer', 'm2', inbox_sequence('customer', 'c7'), 'no such street');
         SELECT inbox_receive('customer', 'm3', 'c7')",
    );
    let browser = Browser::new();
    browser.open(&console.url("/contexts?search=c7"));
    browser.wait_for("It waits for customer m2, which has failed (no such street).");
    let line = browser.run("return document.querySelector('.positions').innerText");
    let line = line.as_str().unwrap();
    assert!(
        line.find("m2") < line.find("m3") && line.contains("waiting"),
        "{line}"
    );
    browser.wait_for("waits for message m2");
    assert_says(console.get("/contexts?search=C7"), "c7 customer message m2");
    browser.click("Skip customer m2");
    browser.wait_for("1 waiting message will then run:\n\ncustomer m3");
}

#[test]
fn a_message_shows_all_its_errors() {
    let database = shop();
    let trace = (1..=30)
        .map(|line| format!("  at line {line}"))
        .collect::<Vec<_>>()
        .join("\n");
    let mut session = Session::new(&database);
    for error in [&format!("first\n{trace}"), "second", "third"] {
        session
            .query("SELECT inbox_fail('mail', 'm', error => $1)", &[&error])
            .unwrap();
    }
    database.execute("SELECT inbox_receive('order.delivered', 'd', 'closed', '');
        SELECT inbox_fail_message(id, 'the real cause'), inbox_retry(id), inbox_close(sequence_instance_id)
        FROM sequenced_message WHERE idempotence_id = 'd'");
    let console = Console::new(&database, &["--show-payloads"]);
    let browser = Browser::new();
    browser.open(&console.url("/messages?search=mail"));
    browser.click("mail m");
    browser.wait_for("of 3 failures, newest first");
    let text = browser.text();
    let places = ["third", "second", "first\n  at line 1\n  at line 2"].map(|it| text.find(it));
    assert!(places.is_sorted() && places[0].is_some(), "{text}");
    assert!(!text.contains("at line 30"));
    browser.run("document.querySelector('.errors summary').click()");
    browser.wait_for("  at line 29\n  at line 30");

    let (_, page) = console.get("/messages?status=dead&search=closed");
    assert!(page.contains("the real cause"), "{page}");
}

#[test]
fn a_group_of_dead_letters_is_retried() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let group = "/messages?status=dead&type=order.placed&error=customer+%23+has+no+address";
    let (_, page) = console.get("/messages?status=dead");
    assert!(page.contains(&group.replace('&', "&amp;")), "{page}");
    let (_, page) = console.post(group, "retry=all");
    assert!(page.contains("Retried 8 messages."), "{page}");

    // The messages of a closed context cannot wait for their predecessors any more.
    database.execute("SELECT inbox_close(inbox_sequence('account', 'account-12'))");
    for (form, notice) in [
        (
            "retry=all",
            "3 messages could not be retried. Fix the cause of the rejection, or use “Process anyway”.",
        ),
        ("force=all", "Process 3 messages out of order?"),
        ("force=all&confirmed=yes", "Forced 3 messages."),
    ] {
        let (_, page) = console.post("/messages?status=dead&type=account.entry", form);
        assert!(page.contains(notice), "{page}");
    }
    let left = "SELECT array_agg(DISTINCT message_type) FROM inbox_dead_letters";
    assert_eq!(
        database.value::<Vec<String>>(left),
        ["billing", "customer", "order.paid"]
    );
}

#[test]
fn two_operators_press_the_same_button() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let [first, second] = [Browser::new(), Browser::new()];
    for browser in [&first, &second] {
        browser.open(&console.url("/contexts?search=account-12"));
        browser.wait_for("It waits for position 4, which has not arrived.");
        browser.click("Skip position 4 for good");
    }
    first.click("Skip 1 gap for good");
    first.wait_for("Skipped 1 gap.");
    first.wait_for("position 5, which is ready");
    // There is another gap now, which this operator has never seen.
    second.click("Skip 1 gap for good");
    second.wait_for("1 gap had already changed.");

    // Both wait for the lock of the order.
    let path = "/messages?search=paid-4711";
    let mut consumer = Session::new(&database);
    consumer
        .run("BEGIN; UPDATE sequence_instance SET state = state WHERE context_id = 'order-4711'");
    let answers = thread::scope(|scope| {
        let post = || console.post(path, "retry=all").1;
        let operators = [scope.spawn(post), scope.spawn(post)];
        let blocked = "SELECT count(*) FROM pg_stat_activity
            WHERE wait_event_type = 'Lock' AND datname = current_database()";
        wait_for("two operators", || {
            (database.value::<i64>(blocked) == 2).then_some(())
        });
        consumer.run("COMMIT");
        operators.map(|it| it.join().unwrap())
    });
    for notice in ["Retried 1 message.", "1 message had already changed."] {
        assert_eq!(
            answers.iter().filter(|it| it.contains(notice)).count(),
            1,
            "{answers:#?}"
        );
    }
}

#[test]
fn hostile_names_are_only_text() {
    // The second message waits for the first one.
    const SET_UP: &str = "
        SELECT inbox_declare_sequence(type, '1 day', jsonb_build_array(
                jsonb_build_object('type', type),
                jsonb_build_object('type', type || '2',
                    'releaseCondition', jsonb_build_object('predecessor', type)))),
            inbox_receive(type || '2', id, id, convert_to(id, 'UTF8')),
            inbox_fail(type, id, inbox_sequence(type, id), id, payload => convert_to(id, 'UTF8'))
        FROM (SELECT left($1::text, 500), $1) AS hostile (type, id)";
    let database = Database::on(cluster());
    let console = Console::new(&database, &["--show-payloads"]);
    let browser = Browser::new();
    browser.resize(390, 800);
    let mut session = Session::new(&database);
    for name in [
        "<script>document.body.remove()</script>",
        "\"'><img src=x onerror=document.body.remove()>",
        "\u{202e}\u{5e9}\u{5dc}\u{5d5}\u{5dd} gnitsil",
        "a&b=c#d?e%20/../{{7*7}}",
        &"long".repeat(250),
    ] {
        session.query(SET_UP, &[&name]).unwrap();
        browser.open(&console.url("/"));
        browser.tab_to("Find");
        browser.press(name);
        browser.press("\u{e007}");
        let start: String = name.chars().take(500).collect();
        browser.wait_for(&format!("It waits for {start}, which has failed ({start})"));
        browser.run("document.querySelector('[name=retry]').click()");
        browser.wait_for("Retried 1 message.");
        for path in [
            "/",
            "/messages",
            "/messages?status=ready",
            "/messages/2",
            "/contexts?search=o",
        ] {
            browser.open(&console.url(path));
            assert_eq!(
                browser.run("return document.querySelectorAll('main script, main img').length"),
                0
            );
            let is_too_wide = "return document.documentElement.scrollWidth > innerWidth";
            assert_eq!(browser.run(is_too_wide), false, "{path} {name}");
        }
    }
}

#[test]
fn the_rights_are_those_of_the_role() {
    let database = shop();
    database.execute("CREATE ROLE night_watch LOGIN; SELECT inbox_grant('night_watch', 'monitor')");
    let failed = "SELECT count(*) FROM inbox_dead_letters";
    let before: i64 = database.value(failed);
    let role = database.dsn().replace("user=postgres", "user=night_watch");
    let console = Console::connect(&role, &[]);
    let browser = Browser::new();
    browser.open(&console.url("/contexts?search=order-4711"));
    browser.wait_for(
        "It waits for order.paid, which has failed, or credit.granted, which has not arrived.",
    );
    let buttons = "return document.querySelectorAll('button, [type=checkbox]').length";
    assert_eq!(browser.run(buttons), 0);
    // A monitor learns that and how often a message has failed, but not what its handler has said.
    for (path, text) in [
        (
            "/",
            "4 dead letters Only operators can read the error billing",
        ),
        ("/messages?status=dead", "Only operators can read the error"),
        ("/messages?search=bank", "No messages match."),
        ("/contexts?search=4711", "invoice-4711"),
        ("/messages/2", "It has had 1 failure."),
    ] {
        let answer = console.get(path);
        assert!(!answer.1.contains("does not answer"), "{path}");
        assert_says(answer, text);
    }
    assert_eq!(console.get("/messages/2/error").0, 404);

    for (dsn, option, can_act, shows_payloads) in [
        (&*role, "--show-payloads", false, false),
        (database.dsn(), "--read-only", false, false),
        (database.dsn(), "--show-payloads", true, true),
        (database.dsn(), "--schema=public", true, false),
    ] {
        let console = Console::connect(dsn, &[option]);
        let (status, page) = console.get("/");
        assert_eq!(status, 200, "{page}");
        assert_eq!(page.contains("<button"), can_act, "{option}");
        let (status, page) = console.get("/messages");
        assert_eq!(status, 200, "{page}");
        assert_eq!(page.contains("name=\"skip\""), can_act, "{option}");
        assert_eq!(page.contains("EUR"), shows_payloads, "{option}");
        if !can_act {
            for form in ["retry=all", "pause=consumer"] {
                let (status, page) = console.post("/messages?name=billing", form);
                assert_eq!(status, 403);
                assert!(page.contains("is read-only"), "{page}");
            }
        }
    }
    assert_eq!(database.value::<i64>(failed), before);
}

#[test]
fn the_connection_can_be_encrypted() {
    let cluster = start_cluster_with(INBOX);
    let database = Database::on(&cluster);
    let library = database.value::<String>("SHOW ssl_library");
    assert!(!library.is_empty(), "this test needs a server with TLS");
    // The server's user must own the key, so the server makes it.
    database.execute(
        "COPY (SELECT) TO PROGRAM 'openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 \
             -subj /CN=inbox -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE \
             -keyout server.key -out server.crt'",
    );
    for statement in ["ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()"] {
        database.execute(statement);
    }
    let dsn = format!("{} sslmode=require", database.dsn());
    let console = Console::connect(&dsn, &[]);
    let is_refused = || console.get("/").1.contains("invalid peer certificate");
    wait_for("an unknown certificate", || is_refused().then_some(()));
    let console = Console::start(
        Console::command(&dsn).env("SSL_CERT_FILE", cluster.data_dir().join("server.crt")),
    );
    wait_for("an encrypted page", || {
        (console.get("/").0 == 200).then_some(())
    });
}

#[test]
fn the_extension_counts_what_is_processed() {
    let cluster = Cluster::builder()
        .fsync(false)
        .preload("sequential_inbox")
        .start()
        .unwrap();
    let database = Database::named(&cluster, "postgres");
    database.execute(&format!("CREATE EXTENSION sequential_inbox; {SHOP}"));
    let console = Console::new(&database, &[]);
    assert_eq!(console.get("/").0, 200);
    database.execute(
        "SELECT inbox_claim('billing', 'new'), inbox_receive('order.placed', 'new', 'new')",
    );
    let rates: Vec<u32> = wait_for("a second sample", || {
        let (_, page) = console.get("/");
        let rates = page.split("\"Per minute\">").skip(1);
        let rates = rates.map(|it| it.split('<').next().unwrap().parse().ok());
        rates.collect()
    });
    assert_eq!(rates.iter().filter(|it| **it > 0).count(), 2, "{rates:?}");
}

#[test]
fn without_a_proxy_only_the_printed_address_opens_it() {
    let database = shop();
    let [console, other] = [(); 2].map(|()| Console::new(&database, &[]));
    let host = &console.host;
    let paused = "SELECT count(*) FROM inbox_paused_consumer WHERE consumer = 'billing'";
    for (prefix, expected) in [("", 403), (&*other.prefix, 403), (&*console.prefix, 200)] {
        assert_eq!(database.value::<i64>(paused), 0);
        for (method, path, form) in [
            ("GET", "/messages", ""),
            ("POST", "/?name=billing", "pause=consumer"),
        ] {
            let head = format!(
                "{method} {prefix}{path} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\n\
                Content-Type: application/x-www-form-urlencoded"
            );
            let (status, page) = request(host, &head, form).unwrap();
            assert_eq!(status, expected, "{method} {prefix}{path}: {page}");
            assert_eq!(page.contains("billing"), status == 200, "{page}");
            assert_eq!(page.contains("has printed"), status == 403, "{page}");
        }
    }
    assert_eq!(database.value::<i64>(paused), 1);
}

#[test]
fn the_address_needs_no_last_slash_and_an_old_tab_says_that_it_has_changed() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let browser = Browser::new();
    browser.open(&console.url(""));
    browser.click("Messages");
    browser.wait_for("All matching messages");
    let host = console.host.clone();
    drop(console);
    let mut again = Command::new(env!("CARGO_BIN_EXE_sequential-inbox-console"));
    let _console = Console::start(again.args([database.dsn(), "--listen", &host]));
    browser.run("return refresh()");
    browser.wait_for("its address has changed");
}

#[test]
fn other_web_sites_cannot_use_it() {
    let database = shop();
    let console = Console::new(&database, &["--host", "inbox.example.com"]);
    let host = &*console.host;
    let own = format!("http://{host}");
    for (host, origin, site, expected) in [
        (host, &*own, "same-origin", 200),
        (
            "inbox.example.com",
            "https://inbox.example.com",
            "same-origin",
            200,
        ),
        (host, &*own, "cross-site", 403),
        (host, "http://127.0.0.1:1", "same-site", 403),
        (host, "null", "cross-site", 403),
        ("evil.example", "http://evil.example", "same-origin", 403),
    ] {
        let head = format!(
            "POST /messages HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nSec-Fetch-Site: {site}\r\n\
            Content-Type: application/x-www-form-urlencoded"
        );
        let (status, page) = request(&console.host, &head, "retry=selected").unwrap();
        assert_eq!(status, expected, "{host} {origin} {site}: {page}");
    }
    let head = "POST /messages HTTP/1.1\r\nHost: localhost";
    assert_eq!(request(&console.host, head, "retry=all").unwrap().0, 403);
}

#[test]
fn it_goes_on_after_a_restart_of_the_server() {
    let cluster = start_cluster_with(INBOX);
    let console = Console::new(&Database::on(&cluster), &[]);
    assert_eq!(console.get("/").0, 200);
    cluster.stop_fast().unwrap();
    let (status, page) = console.get("/");
    assert_eq!(status, 503);
    assert!(page.contains("The database cannot be reached"), "{page}");
    cluster.start().unwrap();
    assert_eq!(console.get("/").0, 200);
}

#[test]
fn everybody_can_use_it() {
    let database = named("shop");
    database.execute(SHOP);
    let console = Console::new(&database, &[]);
    let browser = Browser::new();
    for (scheme, width) in [("dark", 390), ("light", 1100)] {
        browser.prefer(scheme);
        for (name, path, height) in [
            ("overview", "/", 1300),
            ("search", "/contexts?search=4711", 560),
            ("context", "/contexts?search=order-4711", 670),
            ("positions", "/contexts?search=account-12", 690),
            ("message", "/messages/2", 560),
            ("all", "/messages", 690),
            ("dead-letters", "/messages?status=dead", 690),
            ("waiting", "/messages?status=waiting", 690),
            ("ready", "/messages?status=ready", 690),
            ("leased", "/messages?status=leased", 690),
            ("invalid", "/messages?status=invalid", 690),
            ("overdue", "/messages?status=overdue", 690),
            ("retry", "/messages?status=retry", 690),
        ] {
            browser.resize(width, height);
            browser.open(&console.url(path));
            inspect(&browser, &format!("{name}-{scheme}"));
        }
    }
}
