//! What the console says about a pause.

use inbox_test_support::{Database, inbox::Session};

use crate::{Console, cluster, visible};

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
