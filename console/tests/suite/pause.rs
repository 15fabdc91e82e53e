//! What the console says about a pause.

use inbox_test_support::{Database, inbox::Session};

use crate::{Console, cluster, visible};

/// Each request gets the same connection, which must not keep the warning for the next operator.
fn warns_of_an_unknown_name(database: &Database) {
    database.execute(&format!(
        "SELECT inbox_claim('payments', '1'); ALTER DATABASE {} SET client_min_messages = error",
        database.name()
    ));
    let console = Console::new(database, &[]);
    let (_, page) = console.post("/?name=%3Cb%3Epaymnts", "pause=consumer");
    for text in [
        "Warning: consumer &quot;&lt;b&gt;paymnts&quot; is not known.",
        "If the name is wrong",
        "Paused &lt;b&gt;paymnts.",
    ] {
        assert!(page.contains(text), "{text}: {page}");
    }
    let (_, page) = console.post("/?name=payments", "pause=consumer");
    assert!(
        page.contains("Paused payments.") && !page.contains("Warning"),
        "{page}"
    );
}

#[test]
fn a_pause_shows_the_warning_of_inbox_sql() {
    warns_of_an_unknown_name(&Database::on(cluster()));
}

#[test]
fn a_pause_shows_the_warning_of_the_extension() {
    let database = Database::on(cluster());
    database.execute(
        "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE EXTENSION sequential_inbox",
    );
    warns_of_an_unknown_name(&database);
}

#[test]
fn the_backlog_leaves_out_what_a_pause_holds() {
    let database = Database::on(cluster());
    // Of the paused stream, two messages wait for a gap, and so not only for the end of the pause.
    Session::new(&database).run(
        r#"SELECT inbox_declare_sequence('ledger', ordering => 'position');
           SELECT inbox_put('ledger', n::text, 'a', '', "position" => n) FROM generate_series(1, 3) AS n;
           SELECT inbox_put('ledger', 'b' || n, 'b', '', "position" => n) FROM generate_series(2, 3) AS n;
           SELECT inbox_put('mail', n::text, payload => '') FROM generate_series(1, 4) AS n"#,
    );
    let console = Console::new(&database, &[]);
    for (form, totals) in [
        ("pause=consumer", " 4 in the backlog 3 held by a pause "),
        ("resume=consumer", " 7 in the backlog "),
    ] {
        let page = visible(&console.post("/?name=ledger", form).1);
        assert!(page.contains(totals), "{page}");
    }
    assert!(!console.get("/").1.contains("held by a pause"));
}
