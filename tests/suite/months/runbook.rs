//! docs/operating.md works with the roles that it names.

use postgres::{Config, NoTls};

use super::{manual, recipes};
use crate::editions::in_both_editions;

#[test]
fn an_operator_can_follow_the_runbook() {
    let page = manual("operating.md");
    in_both_editions(|edition| {
        let operator = &mut edition.session(&[]);
        let name = operator.database.name().to_owned();
        let (role, service) = (format!("on_call_{name}"), format!("service_{name}"));
        let mut blocks = recipes(&page, "# Stuck messages");
        operator.run(&blocks.next().unwrap().replace("on_call", &role));
        operator.run(&format!(
            "CREATE ROLE {service} LOGIN; SELECT inbox_grant('{service}', 'consumer');
             SET SESSION AUTHORIZATION {role}"
        ));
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
