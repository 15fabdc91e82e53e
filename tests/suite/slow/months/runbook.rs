//! The manual's pages for operators work with the roles of docs/production.md.

use postgres::{Config, NoTls};

use super::{manual, recipes};
use crate::editions::in_both_editions;
use crate::session::Session;

/// Returns the SQL below a heading, for an inbox in the `search_path`.
fn production(heading: &str) -> String {
    let page = manual("production.md").replace("inbox.inbox_", "inbox_");
    recipes(&page, heading).next().unwrap().to_owned()
}

#[test]
fn an_autoscaler_sees_a_message_that_was_put_during_the_last_handler() {
    let due = production("## Autoscaling");
    in_both_editions(|edition| {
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

#[test]
fn an_operator_can_follow_the_runbook() {
    let page = manual("operating.md") + &manual("repairs.md");
    in_both_editions(|edition| {
        let operator = &mut edition.session(&[]);
        let name = operator.database.name().to_owned();
        let (role, service) = (format!("on_call_{name}"), format!("service_{name}"));
        let roles = production("## Set up the database")
            .replace("on_call", &role)
            .replace("billing_service", &service)
            .replace("exporter", &format!("exporter_{name}"));
        operator.run(&roles);
        operator.run(&format!("SET SESSION AUTHORIZATION {role}"));
        let blocks = recipes(&page, "# Stuck messages");
        // A block with COMMIT cannot share a query with another statement.
        for statements in blocks.flat_map(|it| it.split_inclusive("END $$;")) {
            operator.run(statements);
        }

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
