//! Receiving messages in each ordering against `inbox_claim`, in whole transactions that also change a row. The messages of a
//! context arrive in order, and each client has its own contexts.

use crate::{
    compare::Comparison,
    server::{NEW_ID, Server},
};

const MESSAGES: u32 = 10;

const SET_UP: &str = r#"
CREATE TABLE account (id integer PRIMARY KEY, changes bigint NOT NULL DEFAULT 0) WITH (fillfactor = 50);
INSERT INTO account SELECT * FROM generate_series(0, 9999);
SELECT inbox_declare_sequence('by arrival', ordering => 'arrival');
SELECT inbox_declare_sequence('by position', messages => '[{"type": "by position"}]', ordering => 'position');
SELECT inbox_declare_sequence('by conditions', messages => '[{"type": "by conditions"}, {"type": "the end"}]');
"#;

/// Returns a script with the messages of one context. `{n}` stands for 1, 2, 3 …
fn script(call: &str) -> String {
    let message = format!(
        "{NEW_ID}BEGIN;
{call}
UPDATE account SET changes = changes + 1 WHERE id = :context::bigint % 10000;
COMMIT;
"
    );
    let messages = (1..=MESSAGES).map(|n| message.replace("{n}", &n.to_string()));
    NEW_ID.replace(" id ", " context ") + &messages.collect::<String>()
}

pub(crate) fn all(server: &Server) -> anyhow::Result<String> {
    server.connect()?.execute(SET_UP)?;
    let claim = script("SELECT inbox_claim('billing', :id::text);");
    let mut rows = String::new();
    for (ordering, position) in [
        ("arrival", ""),
        ("position", ", \"position\" => {n}"),
        ("conditions", ""),
    ] {
        let receive = script(&format!(
            "SELECT decision, released FROM inbox_receive('by {ordering}', :id::text, :context::text{position});"
        ));
        for clients in [1, 4, 16] {
            let comparison = Comparison {
                inbox: &format!("`inbox_receive`, ordering by {ordering}"),
                other: "`inbox_claim`",
                clients,
                unit: "/s",
            };
            let run = |script| server.pgbench(script, clients, MESSAGES);
            rows += &comparison.run(server, [&mut || run(&receive), &mut || run(&claim)])?;
        }
    }
    Ok(rows)
}
