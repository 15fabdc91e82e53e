//! A page tells the truth.

use crate::{
    Console, assert_says, browser::Browser, buttons::stuck_orders, cluster, console_after,
    inspect_both, visible, workers::with_workers,
};

fn text_of(browser: &Browser, selector: &str) -> String {
    let script = format!("return document.querySelector('{selector}')?.innerText ?? ''");
    browser.run(&script).as_str().unwrap().to_owned()
}

#[test]
fn the_headline_names_a_rejected_dead_letter() {
    let (database, console) = console_after(
        r#"SELECT inbox_declare_sequence('ledger', ordering => 'position');
           SELECT inbox_put('ledger', 'e' || n, 'a', '', "position" => n) FROM unnest('{1,3}'::bigint[]) AS n;
           SELECT inbox_next(1); SELECT inbox_skip_gap(1); SELECT inbox_next(1);
           SELECT inbox_put('ledger', 'e2', 'a', '', "position" => 2);
           SELECT inbox_put('ledger', 'e9', 'b', '', "position" => 9), inbox_close(inbox_sequence('ledger', 'b'))"#,
    );
    let browser = Browser::new();
    let late = "ledger e2 is a dead letter (position 2 has already passed, the next is 4).";
    let closed = "ledger e9 is a dead letter (an operator closed the sequence instance).";
    for (search, headline) in [("e2", late), ("b", closed)] {
        browser.open(&console.url(&format!("/contexts?search={search}")));
        assert_eq!(text_of(&browser, ".answer"), headline);
    }
    database.execute(r#"SELECT inbox_put('ledger', 'e5', 'a', '', "position" => 5)"#);
    browser.open(&console.url("/contexts/1"));
    let both = format!("It waits for position 4, which has not arrived. {late}");
    assert_eq!(text_of(&browser, ".answer"), both);
}

#[test]
fn a_search_shows_the_message_with_that_id() {
    let (database, console) = stuck_orders(0);
    database.execute(
        r#"SELECT inbox_put('arrival', 'm' || n, 'arrival-order', '') FROM generate_series(1, 120) AS n;
           SELECT inbox_take('position', 'twice', 'a', '', "position" => 1), inbox_done();
           SELECT inbox_record_failure('position', 'twice', 'b', '', "position" => 1);
           SELECT inbox_claim('mail', 'm7')"#,
    );
    let browser = Browser::new();
    browser.open(&console.url("/contexts?search=m99"));
    let found = text_of(&browser, ".sought");
    assert!(
        found.contains("arrival m99") && found.contains("waiting"),
        "{found}"
    );
    inspect_both(&browser, "sought");
    for (search, texts) in [
        (
            "twice",
            [
                "✕ invalid",
                "It has arrived with the id twice.",
                "✓ processed",
            ],
        ),
        ("m7", ["arrival m7", "⋯ waiting", "✓ claimed"]),
    ] {
        browser.open(&console.url(&format!("/contexts?search={search}")));
        let page = browser.text();
        assert!(texts.iter().all(|it| page.contains(it)), "{page}");
    }
}

#[test]
fn the_page_of_a_message_says_what_became_of_it() {
    let (database, console) = stuck_orders(0);
    let browser = Browser::new();
    let open = |id: &str| {
        let row: i64 = database.value(&format!(
            "SELECT id FROM inbox_messages WHERE idempotence_id = '{id}'"
        ));
        browser.open(&console.url(&format!("/messages/{row}")));
    };
    open("arrival-paid");
    with_workers(&database, &["arrival"], || {
        browser.click("Retry arrival arrival-paid");
        browser.wait_for("Retried 1 message.");
    });
    browser.run("return refresh()");
    assert_eq!(
        text_of(&browser, ".answer"),
        "This message was processed. Its context is arrival-order."
    );
    browser.click("arrival-order");
    browser.wait_for("This context is complete.");

    open("conditions-paid");
    browser.click("Skip paid conditions-paid");
    browser.click("Skip and delete 1 message");
    browser.wait_for("Skipped 1 message.");
    browser.run("return refresh()");
    browser.wait_for("This message was skipped by postgres");
    browser.wait_for("Its payload is not stored.");
    browser.click("conditions-order");
    browser.wait_for("paid conditions-paid was skipped.");
}

#[test]
fn an_order_with_a_skipped_message_is_not_called_complete() {
    const HEADLINE: &str = "This context has ended, but not all of it was processed.";
    let (database, console) = stuck_orders(1);
    database.execute("SELECT inbox_skip(id) FROM inbox_dead_letters");
    with_workers(&database, &["arrival", "conditions"], || {});
    let browser = Browser::new();
    let headline = |search: &str| {
        browser.open(&console.url(&format!("/contexts?search={search}")));
        text_of(&browser, ".answer")
    };
    assert_eq!(
        headline("arrival-order"),
        format!("{HEADLINE} arrival arrival-paid was skipped.")
    );
    let conditions = format!("{HEADLINE} paid conditions-paid was skipped.");
    assert_eq!(headline("conditions-order"), conditions);
    inspect_both(&browser, "skipped-context");
    // The claim still tells when the row of the message has expired.
    database.execute("DELETE FROM sequenced_message WHERE state = 'SKIPPED'");
    assert_eq!(headline("conditions-order"), conditions);
    assert_says(
        console.get("/contexts?search=conditions-paid"),
        "conditions-order ↷ skipped",
    );
}

#[test]
fn each_frequent_text_of_a_card_can_be_retried_alone() {
    let (database, _) = console_after(
        "SELECT inbox_record_failure('mail', key || n, NULL, '', format('KeyError: %L', key), max_attempts => 1)
         FROM (VALUES ('sku', 3), ('price', 2), ('a', 1), ('b', 1)) AS k (key, times), generate_series(1, times) AS n",
    );
    let console = Console::new(&database, &["--show-payloads"]);
    let browser = Browser::new();
    browser.open(&console.url("/"));
    let card = text_of(&browser, ".causes li");
    let places = ["3 × KeyError: 'sku'", "2 × KeyError: 'price'"].map(|it| card.find(it));
    assert!(
        places[0].is_some() && places.is_sorted() && !card.contains("'a'"),
        "{card}"
    );
    inspect_both(&browser, "texts");
    let effects = with_workers(&database, &["mail"], || {
        browser.run(r#"document.querySelector('[aria-label$="\'price\'"]').click()"#);
        browser.wait_for("Retried 2 messages.");
        // The list of the cause also has the rare ones.
        browser.click("KeyError: #");
        browser.wait_for("Error: KeyError: #");
        browser.run(r#"document.querySelector('[name=retry][aria-label$="\'b\'"]').click()"#);
        browser.wait_for("Retried 1 message.");
    });
    assert_eq!(effects, ["b1", "price1", "price2"]);
}

#[test]
fn a_ready_message_says_that_its_consumer_is_paused() {
    let (_database, console) =
        console_after("SELECT inbox_put('mail', 'm', payload => ''), inbox_pause('mail')");
    assert_says(console.get("/messages/2"), "mail has been paused");
    assert_says(console.get("/messages"), "Its consumer is paused.");
}

#[test]
fn a_condition_reads_as_it_is_meant() {
    let (database, console) = console_after(
        r#"SELECT inbox_declare_sequence('order', messages => '[{"type": "packed"}, {"type": "paid"}, {"type": "credit"},
               {"type": "shipped", "releaseCondition": {"and": [{"predecessor": "packed"},
                   {"or": [{"predecessor": "paid"}, {"predecessor": "credit"}]}]}},
               {"type": "delivered", "releaseCondition": {"predecessor": "shipped"}}]');
           SELECT inbox_put('order', type, 'o', '', type) FROM unnest('{shipped,delivered}'::text[]) AS type"#,
    );
    let says = |path: &str, text: &str| {
        let page = console
            .get(path)
            .1
            .replace("<bdi>", "")
            .replace("</bdi>", "");
        let page = visible(&page.replace("<strong>", "").replace("</strong>", ""));
        assert!(page.contains(text), "{path}, {text}: {page}");
    };
    let either = "paid, which has not arrived, or credit, which has not arrived";
    says(
        "/contexts/1",
        &format!("It waits for packed, which has not arrived, and [{either}]."),
    );
    for path in ["/", "/messages/2", "/contexts?search=O"] {
        says(path, "packed and [paid or credit]");
    }
    database.execute("SELECT inbox_take('order', 'packed', 'o', '', 'packed'), inbox_done()");
    says("/contexts/1", &format!("It waits for {either}."));
    says("/messages/2", "waits for paid or credit");
}

#[test]
fn an_outage_shows_while_the_filter_has_the_focus() {
    let (database, console) = console_after("SELECT inbox_put('mail', 'm', payload => '')");
    let browser = Browser::new();
    browser.open(&console.url("/messages"));
    browser.run("document.querySelector('.search [type=search]').focus()");
    browser.press("half a thought");
    let allow = |is_allowed: bool| {
        let name = database.name();
        let statements = format!(
            "ALTER DATABASE {name} ALLOW_CONNECTIONS {is_allowed}; COMMIT;
             SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = '{name}' AND NOT {is_allowed}"
        );
        cluster().sql("postgres", &statements).unwrap();
        browser.run("return refresh()");
        browser.text()
    };
    let page = allow(false);
    assert!(
        page.contains("This page is out of date.") && page.contains("not currently accepting"),
        "{page}"
    );
    inspect_both(&browser, "out-of-date");
    assert!(!allow(true).contains("out of date"));
    assert_eq!(
        browser.run("return document.activeElement.value"),
        "half a thought"
    );
}

#[test]
fn a_wrong_address_or_id_gets_a_page() {
    let (_database, console) = console_after("");
    for (path, expected, text) in [
        (
            "/dead-letters",
            404,
            "Not found The console has no page at this address.",
        ),
        ("/messages/2/", 404, "Not found"),
        (
            "/messages/2",
            404,
            "Not found No stored message has this number.",
        ),
        (
            "/contexts/1",
            404,
            "Not found This context is no longer stored",
        ),
        ("/messages/%3Cb%3E", 400, "does not understand this address"),
        (
            "/contexts/99999999999999999999",
            400,
            "does not understand this address",
        ),
        (
            "/messages?context=x",
            400,
            "does not understand this address",
        ),
        (
            "/contexts?search=x&skip=-1",
            400,
            "does not understand this address",
        ),
        ("/messages?within=context%3Dx", 400, "is not valid"),
    ] {
        let (status, page) = console.get(path);
        let is_page = page.contains("Overview</a>") && !page.contains("<b>");
        assert!(
            status == expected && is_page && visible(&page).contains(text),
            "{path}: {status} {page}"
        );
    }
}
