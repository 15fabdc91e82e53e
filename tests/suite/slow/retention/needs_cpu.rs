//! Housekeeping under a real timer. Beside other tests, every step can run out of time.

use inbox_test_support::{
    Database,
    inbox::{Session, sqlstate},
    wait_for,
};

use super::{IS_PACKED, Inbox};

/// Some calls may be cancelled. But a step for the whole table would never fit.
#[test]
fn g9_its_steps_fit_into_the_statement_timeout() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.messages = 100_000;
    inbox
        .session
        .run("INSERT INTO inbox_claim_0 SELECT 'billing', generate_series(1, 100000)");
    inbox.fill(2);
    inbox.claim(1);
    let mut keeper = Session::new(&database);
    keeper.run("SET statement_timeout = '200ms'");
    wait_for("the table to be packed", || {
        let result = keeper.query("SELECT inbox_housekeeping()", &[]);
        assert!(result.is_ok() || sqlstate(result) == "57014");
        inbox.is(IS_PACKED).then_some(())
    });
    assert!(inbox.is(
        "SELECT count(*) > 1 AND sum(claims) = 100400 FROM inbox_claim_run WHERE state = 'READY'"
    ));
}
