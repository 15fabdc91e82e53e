//! The buttons for many messages neither reorder nor double them.

use inbox_test_support::{Database, inbox::Session};

use crate::{Console, assert_says, browser::Browser, cluster, console_after, inspect};

const CONDITIONS: &str = r#"messages => '[
    {"type": "delivered", "releaseCondition": {"predecessor": "shipped"}},
    {"type": "shipped", "releaseCondition": {"and": [
        {"predecessor": "paid"}, {"or": [{"predecessor": "placed"}, {"predecessor": "paid"}]}]}},
    {"type": "paid", "keepOrder": true, "releaseCondition": {"predecessor": "placed"}},
    {"type": "placed"}]'"#;
const POSITIONS: &str = r#"ordering => 'position', messages => '[
    {"type": "placed"}, {"type": "paid"}, {"type": "shipped"}, {"type": "delivered", "final": true}]'"#;

/// One context, whose messages have their types as ids.
struct Order {
    console: Console,
    database: Database,
}

impl Order {
    fn new(declaration: &str, arrived: &[&str]) -> Self {
        let database = Database::on(cluster());
        database.execute(&format!(
            "SELECT inbox_declare_sequence('order', '30 days', {declaration})"
        ));
        let console = Console::new(&database, &[]);
        let order = Self { console, database };
        for step in arrived {
            order.put(step);
        }
        order
    }

    fn put(&self, step: &str) {
        self.database.execute(&format!(
            "SELECT inbox_put('order', '{step}', 'order-1', '', type => '{step}', \"position\" => CASE ordering
                 WHEN 'position' THEN array_position('{{placed,paid,shipped,delivered}}'::text[], '{step}') END)
             FROM sequence_type"
        ));
    }

    fn expire(&self) {
        self.database.execute(
            "UPDATE sequence_instance SET retain_until = now() - interval '1 minute'; SELECT inbox_housekeeping()",
        );
        assert_says(self.console.get("/contexts/1"), "expired");
    }

    fn force(&self, path: &str) -> (u16, String) {
        self.console.post(path, "force_in_order=all&confirmed=yes")
    }

    fn drain(&self) -> Vec<String> {
        Session::new(&self.database).drain(1)
    }

    fn offers_retry(&self) -> [bool; 2] {
        ["/", "/contexts/1"].map(|path| self.console.get(path).1.contains("name=\"retry\""))
    }
}

/// Runs a test with each ordering, in an open and in an expired context.
fn with_each_order(arrived: &[&str], test: impl Fn(&Order)) {
    for declaration in [CONDITIONS, POSITIONS] {
        test(&Order::new(declaration, arrived));
        let expired = Order::new(declaration, arrived);
        expired.expire();
        test(&expired);
    }
}

#[test]
fn only_the_message_that_lacks_its_predecessor_is_forced() {
    with_each_order(&["delivered", "shipped", "paid"], |order| {
        order.force("/messages?type=shipped");
        assert_eq!(order.drain(), [""; 0]);
        assert_says(
            order.force("/contexts/1"),
            "2 messages will follow in order",
        );
        assert_eq!(order.drain(), ["paid", "shipped", "delivered"]);
    });
}

#[test]
fn a_second_missing_predecessor_takes_a_second_round() {
    with_each_order(&["delivered", "paid"], |order| {
        for step in ["paid", "delivered"] {
            assert_says(order.force("/messages"), "Forced 1 message");
            assert_eq!(order.drain(), [step]);
        }
    });
}

#[test]
fn a_type_that_keeps_its_order_is_forced_one_by_one() {
    let order = Order::new(CONDITIONS, &["paid"]);
    order
        .database
        .execute("SELECT inbox_put('order', 'again', 'order-1', '', type => 'paid')");
    order.force("/contexts/1");
    assert_eq!(order.drain(), ["paid"]);
}

#[test]
fn an_expired_context_offers_a_retry_once_the_predecessor_has_come() {
    for declaration in [CONDITIONS, POSITIONS] {
        let order = Order::new(declaration, &["delivered", "shipped"]);
        order.expire();
        for late in ["placed", "paid"] {
            assert_eq!(order.offers_retry(), [false; 2]);
            order.put(late);
            assert_eq!(order.drain(), [late]);
        }
        assert_eq!(order.offers_retry(), [true; 2]);
        assert_says(
            order.console.post("/contexts/1", "retry=all"),
            "Retried 2 messages.",
        );
        assert_eq!(order.drain(), ["shipped", "delivered"]);
    }
}

#[test]
fn each_button_that_forces_many_keeps_their_order() {
    let browser = Browser::new();
    for (path, has_expired) in [
        ("/", true),
        ("/messages", true),
        ("/contexts/1", false),
        ("/contexts/1", true),
    ] {
        let order = Order::new(CONDITIONS, &["shipped", "paid"]);
        if has_expired {
            order.expire();
        }
        browser.open(&order.console.url(path));
        browser.run("document.querySelector('button[name^=force]').click()");
        browser.wait_for("Process 2 messages anyway?");
        browser.click("Process 2 messages anyway");
        browser.wait_for("Forced 1 message.");
        assert_eq!(order.drain(), ["paid", "shipped"], "{path}");
    }
    inspect(&browser, "forced");
}

#[test]
fn bulk_retries_leave_out_messages_without_an_id() {
    const REASON: &str = "Bulk retries leave out 12 messages without a usable id";
    let (database, console) = console_after(
        "SELECT inbox_declare_sequence('orders', ordering => 'arrival');
         SELECT inbox_record_failure('orders', '', 'order-' || n, '') FROM generate_series(1, 12) AS n",
    );
    for path in ["/", "/messages?status=dead"] {
        assert_says(console.get(path), REASON);
        assert!(!console.get(path).1.contains("name=\"retry\" value=\"all\""));
    }
    for form in [
        "retry=first",
        "retry=all",
        "force=all",
        "force_in_order=all",
    ] {
        database.execute(&format!(
            "SELECT inbox_record_failure('orders', '{form}', '{form}', '', max_attempts => 1)"
        ));
        let answer = console.post("/?status=dead", &format!("{form}&confirmed=yes"));
        assert_says(answer, &format!("ed 1 message. {REASON}"));
    }
    assert_says(console.get("/messages/2"), "Retry it anyway");
    assert_says(
        console.post("/?status=dead", "skip=all&confirmed=yes"),
        "Skipped 12 messages.",
    );
}

#[test]
fn bulk_retries_leave_out_dead_letters_without_a_payload() {
    const REASON: &str =
        "Bulk retries leave out 1 message stored without a payload: a worker would get a tombstone";
    let order = Order::new(CONDITIONS, &[]);
    let Order { console, database } = &order;
    database.execute(
        "SELECT inbox_fail('placed', 'placed', inbox_sequence('order', 'order-1'), 'sold out')",
    );
    for path in ["/", "/messages?status=dead", "/contexts/1"] {
        assert_says(console.get(path), REASON);
        assert!(!console.get(path).1.contains("name=\"retry\" value=\"all\""));
    }
    for text in [
        "No payload is stored,",
        "dropped. sold out Process out of order Skip",
    ] {
        assert_says(console.get("/messages/2"), text);
    }
    for form in [
        "retry=first",
        "retry=all",
        "force=all",
        "force_in_order=all",
    ] {
        // A real tombstone is retried.
        database.execute(&format!(
            "SELECT inbox_record_failure('mail', '{form}', payload => NULL, max_attempts => 1)"
        ));
        let answer = console.post("/?status=dead", &format!("{form}&confirmed=yes"));
        assert_says(answer, &format!("ed 1 message. {REASON}"));
    }
    assert_eq!(order.drain(), [""; 0]);
    order.put("placed");
    assert_eq!(order.drain(), ["placed"]);
}

#[test]
fn a_dead_letter_that_was_resent_with_a_context_is_to_be_skipped() {
    let order = Order::new(CONDITIONS, &[]);
    let Order { console, database } = &order;
    database.execute("SELECT inbox_record_failure('order', 'placed', NULL, '', type => 'placed')");
    order.put("placed");
    for form in ["retry=all", "force=all", "force_in_order=all"] {
        let answer = console.post("/?status=dead", &format!("{form}&confirmed=yes"));
        assert_says(answer, "arrived again with a context, skip its dead letter");
    }
    assert_eq!(order.drain(), ["placed"]);
}

const CLAIM: &str = "SELECT inbox_claim('placed', 'placed', inbox_sequence('order', 'order-1'))";

#[test]
fn a_predecessor_that_was_only_claimed_is_named_with_its_repair() {
    const REPAIR: &str = "a resend of it is a duplicate. Force its successor";
    for has_expired in [false, true] {
        let order = Order::new(CONDITIONS, &["shipped", "paid"]);
        let console = &order.console;
        assert_says(console.get("/"), "ask the producer");
        order.database.execute(CLAIM);
        order.put("placed");
        assert_says(console.get("/"), REPAIR);
        assert!(!console.get("/").1.contains("ask the producer"));
        assert_says(
            console.get("/contexts/1"),
            "It waits for placed , which was only claimed",
        );
        if has_expired {
            order.expire();
        }
        assert_eq!(order.offers_retry(), [false; 2]);
        assert_says(console.get("/messages/4"), "placed was only claimed");
        for text in [REPAIR, "Process 2 messages anyway"] {
            assert_says(console.get("/contexts/1"), text);
        }
        order.force("/contexts/1");
        assert_eq!(order.drain(), ["paid", "shipped"]);
    }
}

#[test]
fn a_claim_that_nothing_waits_for_is_no_cause() {
    let order = Order::new(CONDITIONS, &["delivered"]);
    order.database.execute(CLAIM);
    assert_says(order.console.get("/contexts/1"), "placed placed ✓ claimed");
    for path in ["/", "/contexts/1"] {
        assert!(
            !order.console.get(path).1.contains("only claimed"),
            "{path}"
        );
    }
}
