//! `inbox_receive` against the usual way to process messages in order: five transactions that look
//! up the sequence instance, claim the message, look it up, store it, and look for its successors.
//!
//! The messages of a context have six types and arrive in order. No handler runs.

use std::fmt::Write;

use anyhow::ensure;

use crate::{
    compare::Comparison,
    server::{NEW_ID, Server},
};

const TYPES: u32 = 6;

const TABLES: &str = r#"
CREATE SCHEMA usual;
CREATE TABLE usual.instance (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    context_id text COLLATE "C" NOT NULL UNIQUE
);
CREATE TABLE usual.claim (
    message_type text COLLATE "C" NOT NULL,
    message_id text COLLATE "C" NOT NULL,
    instance bigint NOT NULL REFERENCES usual.instance ON DELETE CASCADE,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (message_type, message_id)
);
CREATE INDEX ON usual.claim (instance);
CREATE TABLE usual.message (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_type text COLLATE "C" NOT NULL,
    message_id text COLLATE "C" NOT NULL,
    instance bigint NOT NULL REFERENCES usual.instance ON DELETE CASCADE,
    state text COLLATE "C" NOT NULL,
    UNIQUE (message_type, message_id)
);
CREATE INDEX ON usual.message (instance);
"#;

const CREATE_INSTANCE: &str = "
BEGIN;
SELECT id FROM usual.instance WHERE context_id = :context;
INSERT INTO usual.instance (context_id) VALUES (:context) RETURNING id AS instance \\gset
COMMIT;
";

const FIND_INSTANCE: &str = "
BEGIN;
SELECT id AS instance FROM usual.instance WHERE context_id = :context \\gset
COMMIT;
";

const PROCESS: &str = "
BEGIN;
INSERT INTO usual.claim (message_type, message_id, instance) VALUES ('TYPE', :id, :instance) ON CONFLICT DO NOTHING;
COMMIT;
BEGIN;
SELECT id, state FROM usual.message WHERE message_type = 'TYPE' AND message_id = :id;
COMMIT;
BEGIN;
INSERT INTO usual.message (message_type, message_id, instance, state) VALUES ('TYPE', :id, :instance, 'PROCESSED');
COMMIT;
BEGIN;
SELECT id FROM usual.instance WHERE id = :instance FOR UPDATE;
SELECT id, message_type FROM usual.message WHERE instance = :instance AND state = 'WAITING' ORDER BY id;
COMMIT;
";

const RECEIVE: &str = r#"
BEGIN;
SELECT decision, released FROM inbox_receive('TYPE', :id, :context, '{"total": 4711}');
COMMIT;
"#;

pub(crate) fn in_order(server: &Server) -> anyhow::Result<String> {
    let mut declaration = r#"{"type": "step1"}"#.to_owned();
    let new_context = NEW_ID.replace(" id ", " context ");
    let mut inbox = new_context.clone();
    let mut usual = new_context;
    for step in 1..=TYPES {
        let name = format!("step{step}");
        inbox = inbox + NEW_ID + &RECEIVE.replace("TYPE", &name);
        let instance = if step == 1 {
            CREATE_INSTANCE
        } else {
            FIND_INSTANCE
        };
        usual = usual + NEW_ID + instance + &PROCESS.replace("TYPE", &name);
        if step > 1 {
            let condition = format!(r#"{{"predecessor": "step{}"}}"#, step - 1);
            write!(
                declaration,
                r#", {{"type": "{name}", "releaseCondition": {condition}}}"#
            )?;
        }
    }
    let mut session = server.connect()?;
    session.execute(TABLES)?;
    session.execute(&format!(
        "SELECT inbox_declare_sequence('steps', '30 days', '[{declaration}]')"
    ))?;

    let compare = |clients| {
        let comparison = Comparison {
            inbox: "`inbox_receive`, messages in order",
            other: "look up, claim, look up, store and release in five transactions",
            clients,
            unit: "/s",
        };
        let run = |script| server.pgbench(script, clients, TYPES);
        comparison.run(server, [&mut || run(&inbox), &mut || run(&usual)])
    };
    let rows = compare(1)? + &compare(4)?;
    let stored = session.number("SELECT count(*) FROM sequenced_message")?;
    ensure!(
        stored == 0,
        "{stored} messages were stored and not processed"
    );
    Ok(rows)
}
