//! A search or a filter for one order never leads to another one.

use inbox_test_support::Database;

use crate::{Console, assert_says, console_after};

/// Dead letters whose contexts and ids resemble `order-4711` and `e1`.
fn orders() -> (Database, Console) {
    console_after(
        "SELECT inbox_declare_sequence('orders', ordering => 'arrival');
         SELECT inbox_record_failure('orders', id, context, '', 'card was refused', max_attempts => 1)
         FROM (VALUES ('e1', 'order-4711'), ('e10', 'order-47110'), ('77c1-4711-4750', 'order-93')) AS m (id, context)",
    )
}

#[test]
fn a_filter_selects_an_exact_match_or_a_text_within_one_field() {
    let (_database, console) = orders();
    for (search, answer) in [
        ("order-4711", "Skip 1 message? orders e1 ,"),
        ("+e1+", "Skip 1 message? orders e1 ,"),
        ("order-471", "Skip 2 messages?"),
        ("WAS+refused", "Skip 3 messages?"),
        ("card+refused", "No message is selected."),
        ("orders+e1", "No message is selected."),
        (".*", "No message is selected."),
    ] {
        for page in ["/", "/messages"] {
            assert_says(
                console.post(&format!("{page}?search={search}"), "skip=all"),
                answer,
            );
        }
    }
}

#[test]
fn a_button_does_not_turn_to_other_orders_when_its_own_is_gone() {
    let (database, console) = orders();
    let (_, page) = console.get("/messages?search=order-4711");
    let (_, form) = page.split_once("method=\"post\" action=\".").unwrap();
    let form = form.split('"').next().unwrap().replace("&amp;", "&");
    database.execute("DELETE FROM sequence_instance WHERE context_id = 'order-4711'");
    assert_says(
        console.post(&form, "skip=all&confirmed=yes"),
        "No message is selected.",
    );
}

#[test]
fn only_an_exact_match_opens_a_context() {
    let (database, console) = orders();
    database.execute("SELECT inbox_take('orders', '77c1', 'order-4750', ''), inbox_done()");
    let search = |text: &str| console.get(&format!("/contexts?search={text}"));
    assert_eq!([search("order-4711").0, search("e1").0], [303, 303]);
    assert_says(search("order-9"), "No exact match.");
    assert_says(
        search("order-4750"),
        "Nothing with this context or id is stuck.",
    );
    assert_says(search("order-4750"), "finished contexts leave no record");
    assert_says(search("77c1"), "orders 77c1 ✓ processed");
    assert_says(console.get("/messages?search=77c1"), "No messages match.");
}

#[test]
fn a_tombstone_without_an_id_is_found_and_skipped_by_its_context() {
    let (database, console) = orders();
    for context in ["order-4711", "order-5"] {
        database.execute(&format!(
            "SELECT inbox_record_failure('orders', '', '{context}', NULL)"
        ));
        for page in ["/contexts", "/messages"] {
            let found = console.get(&format!("{page}?search={context}"));
            assert_says(found, &format!("{context} ✕ invalid"));
        }
        let search = format!("/contexts?search={context}");
        let skipped = console.post(&search, "skip=all&confirmed=yes");
        assert_says(skipped, "Skipped 1 message.");
    }
}

#[test]
fn a_message_without_an_id_is_on_the_page_of_its_context() {
    let (database, console) = orders();
    database.execute(
        "SELECT inbox_record_failure('orders', '', 'order-5', ''), inbox_put('orders', 'next', 'order-5', '')",
    );
    let instance: i64 = database.value("SELECT inbox_sequence('orders', 'order-5')");
    for text in ["✕ invalid", "a resend runs it again", "⋯ waiting"] {
        assert_says(console.get(&format!("/contexts/{instance}")), text);
    }
}
