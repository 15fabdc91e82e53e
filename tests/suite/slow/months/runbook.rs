//! The manual's queries for operators find what they should. `scripts/check/docs-sql.sh` checks their roles.

use postgres::{Config, NoTls};

use super::{manual, recipes};
use crate::editions::in_sampled_editions;
use crate::session::Session;

/// Returns the SQL below a heading, for an inbox in the `search_path`.
fn production(heading: &str) -> String {
    let page = manual("production.md").replace("inbox.inbox_", "inbox_");
    recipes(&page, heading).next().unwrap().to_owned()
}

#[test]
fn an_autoscaler_sees_a_message_that_was_put_during_the_last_handler() {
    let due = production("## Autoscaling");
    in_sampled_editions(|edition| {
        let declaration = "SELECT inbox_declare_sequence('billing', ordering => 'arrival')";
        let worker = &mut edition.session(&[declaration]);
        worker.put("'billing', 'first', 'c', 'x'");
        worker.expect(&due, "1");
        worker.run("BEGIN; SELECT inbox_take('billing', 'first', 'c'); SELECT inbox_done()");
        Session::new(&worker.database).put("'billing', 'second', 'c', 'x'");
        worker.run("COMMIT");

        worker.expect("SELECT status FROM inbox_messages", "waiting");
        worker.expect(&due, "1");
        assert_eq!(worker.drain("billing"), "second");
        worker.expect(&due, "0");
    });
}

/// Returns a query for the names of the manual's alerts.
fn alerts() -> String {
    let query = production("## Alerts");
    let query = query.trim_end_matches([';', '\n']);
    format!("SELECT name FROM ({query}) AS alert")
}

#[test]
fn only_a_message_that_keeps_failing_raises_an_alert() {
    const FAILING: &str = "sequential_inbox_oldest_failing_seconds";
    let alerts = alerts() + " WHERE name ~ 'failing'";
    let declaration = "SELECT inbox_declare_sequence('billing', ordering => 'arrival')";
    in_sampled_editions(|edition| {
        for (declaration, context) in [("", "NULL"), (declaration, "'c'")] {
            let session = &mut edition.session(&[declaration]);
            let message = format!("'billing', 'm', {context}, 'x'");
            let poll = "SELECT id FROM inbox_poll('billing', lease => '1 hour')";
            let fail = format!("SELECT inbox_record_failure({message}, backoff => '0')");
            let postpone = format!("SELECT inbox_postpone({message}, delay => '0')");
            session.put(&message);
            session.run("UPDATE sequenced_message SET created_at = now() - interval '11 minutes'");
            for harmless in [&postpone, &postpone, &postpone, &fail, &fail] {
                session.expect(harmless, "retry");
                session.expect(&alerts, "");
                session.expect(poll, "m");
            }
            session.expect(&fail, "retry");
            session.expect(&alerts, FAILING);
            session.expect(poll, "m");
            session.expect(&alerts, FAILING);
            // A dead letter has its own alert, and an operator's retry starts the count again.
            session.dead_letter(&message);
            session.expect(&alerts, "");
            session.expect("SELECT inbox_retry(id) FROM inbox_messages", "t");
            session.expect(&alerts, "");
        }
    });
}

#[test]
fn hours_of_postponements_raise_an_alert_and_one_long_delay_does_not() {
    let alerts = alerts() + " WHERE name ~ 'failing'";
    let declaration = "SELECT inbox_declare_sequence('billing', ordering => 'arrival')";
    in_sampled_editions(|edition| {
        for (declaration, context) in [("", "NULL"), (declaration, "'c'")] {
            let session = &mut edition.session(&[declaration]);
            let message = format!("'billing', 'm', {context}, 'x'");
            let poll = "SELECT id FROM inbox_poll('billing')";
            let postpone = |delay| format!("SELECT inbox_postpone({message}, delay => '{delay}')");
            // An earlier failure, and short delays around the long one, make no difference.
            session.run(&format!(
                "SELECT inbox_record_failure({message}, backoff => '0')"
            ));
            for delay in ["1 s", "1 s", "7 days", "1 s", "40 min", "40 min"] {
                session.expect(&alerts, "");
                session.expect(poll, "m");
                session.expect(&postpone(delay), "retry");
                session.let_time_pass(delay);
            }
            session.expect(poll, "m");
            session.expect(&postpone("1 min"), "retry");
            session.let_time_pass("1 min");
            session.expect(poll, "m");
            session.expect(&alerts, "sequential_inbox_oldest_failing_seconds");
            session.expect(&postpone("1 min"), "retry");
            session.expect("SELECT inbox_retry(id) FROM inbox_messages", "t");
            session.expect(&alerts, "");
        }
    });
}

#[test]
fn missing_housekeeping_raises_an_alert() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[]);
        session.expect(&alerts(), "housekeeping_not_run");
        session.housekeep();
        session.expect(&alerts(), "");
        session.run("UPDATE inbox_housekeeping_status SET ran_at = ran_at - interval '16 minutes'");
        session.expect(&alerts(), "housekeeping_not_run");
    });
}

#[test]
fn a_payload_is_not_replaced_while_a_worker_has_the_old_one() {
    let page = manual("repairs.md");
    let replace = recipes(&page, "## Replace a payload").nth(1).unwrap();
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[]);
        let message = "'billing', 'evt-9', NULL, 'old'";
        let poll = "SELECT payload_text FROM inbox_poll('billing', lease => '1 hour')";
        session.run(&format!(
            "SELECT inbox_record_failure({message}, backoff => '0')"
        ));
        session.expect(poll, "old");
        session.expect(replace, "");
        session.dead_letter(message);
        session.expect(replace, "t");
        session.expect(poll, r#"{"amount": 12}"#);
    });
}

#[test]
fn an_operator_can_end_a_stuck_transaction() {
    let page = manual("repairs.md");
    in_sampled_editions(|edition| {
        let operator = &mut edition.session(&[]);
        let name = operator.database.name().to_owned();
        let (role, service) = (format!("on_call_{name}"), format!("service_{name}"));
        let roles = (production("## Set up the database") + &production("Then grant their access"))
            .replace("on_call", &role)
            .replace("billing_service", &service)
            .replace("exporter", &format!("exporter_{name}"));
        operator.run(&roles);
        operator.run(&format!("SET SESSION AUTHORIZATION {role}"));
        operator.run("SELECT inbox_declare_sequence('payments', ordering => 'arrival')");

        let mut config: Config = operator.database.dsn().parse().unwrap();
        let config = config.user(&service).application_name("stuck");
        let mut stuck = config.connect(NoTls).unwrap();
        let take = "BEGIN; SELECT inbox_take('payments', 'm', 'c', 'x')";
        stuck.batch_execute(take).unwrap();
        let find = recipes(&page, "Look for an old one").next().unwrap();
        let find = find.trim_end_matches([';', '\n']);
        operator.expect(
            &format!("SELECT state, pg_terminate_backend(pid, 120000) FROM ({find}) AS s WHERE application_name = 'stuck'"),
            "idle in transaction|t",
        );
    });
}
