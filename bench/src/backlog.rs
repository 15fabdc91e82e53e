//! Calls while many messages are stored, against the same calls in an empty inbox. This shows a
//! statement that reads a whole table, or that Postgres compiles at each call.

use std::{cell::Cell, time::Instant};

use crate::{
    compare::Comparison,
    server::{Server, Session},
};

const DECLARE: &str = r#"
    CREATE EXTENSION sequential_inbox;
    SELECT inbox_declare_sequence('steps', '1 year', '[{"type": "first"},
        {"type": "second", "releaseCondition": {"predecessor": "first"}}]');
    SELECT inbox_declare_sequence('numbers', '1 year', '[{"type": "entry"}]', 'position');"#;

/// 300,000 instances, 100,000 waiting messages, and 20,000 failed ones. Half of these will be retried.
const FILL: &str = "
    INSERT INTO sequence_instance (name, context_id, retain_until, next_position)
    SELECT name, 'stored ' || n, now() + interval '1 year', CASE name WHEN 'numbers' THEN 1 END
    FROM unnest('{steps,numbers}'::text[]) AS name, generate_series(1, 150000) AS n;
    INSERT INTO sequenced_message
        (message_type, idempotence_id, sequence_instance_id, position, state, next_attempt_at)
    SELECT CASE name WHEN 'steps' THEN 'second' ELSE 'entry' END, context_id, id, next_position + 1,
        CASE WHEN n <= 50000 THEN 'WAITING' ELSE 'FAILED' END,
        CASE WHEN n > 50000 AND n % 2 = 0 THEN now() + interval '1 year' END
    FROM sequence_instance, CAST(split_part(context_id, ' ', 2) AS integer) AS n WHERE n <= 55000;
    INSERT INTO sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id)
    SELECT message_type, idempotence_id, sequence_instance_id
    FROM sequenced_message WHERE state = 'WAITING';
    INSERT INTO sequenced_message (message_type, idempotence_id, state, next_attempt_at)
    SELECT 'mailer', 'stored ' || n, 'FAILED', CASE WHEN n % 2 = 0 THEN now() + interval '1 year' END
    FROM generate_series(1, 10000) AS n;";

/// The calls of each row. A new number replaces `#`.
const CALLS: [(&str, &str); 5] = [
    (
        "a message that waits: `inbox_receive`, `inbox_next`",
        "SELECT inbox_receive('second', '#', '#', 'payload');
         SELECT inbox_receive('first', '#', '#');
         SELECT inbox_next(consumers => '{steps}');",
    ),
    (
        "a failed message: `inbox_fail`, `inbox_next`",
        "SELECT inbox_fail('mailer', '#', retry_after => '0', payload => 'payload');
         SELECT inbox_next(consumers => '{mailer}');",
    ),
    (
        "a dead letter: `inbox_fail`, `inbox_retry`, `inbox_skip`",
        "SELECT inbox_fail('entry', '#', inbox_sequence('numbers', '#'), \"position\" => 1);
         SELECT inbox_retry(message_id) FROM inbox_lookup('entry', '#');
         SELECT inbox_skip(message_id) FROM inbox_lookup('entry', '#');",
    ),
    (
        "a stuck context: `inbox_skip_gap`, `inbox_force_all`, `inbox_close`",
        "SELECT inbox_receive('entry', '#', '#', 'payload', \"position\" => 9);
         SELECT inbox_receive('entry', '#/20', '#', 'payload', \"position\" => 20);
         SELECT inbox_skip_gap(inbox_sequence('numbers', '#'));
         SELECT inbox_force_all(inbox_sequence('numbers', '#'));
         SELECT inbox_next();
         SELECT inbox_next();
         SELECT inbox_close(inbox_sequence('numbers', '#'));",
    ),
    ("`inbox_housekeeping`", "SELECT inbox_housekeeping();"),
];

pub(crate) fn stored_messages(server: &Server) -> anyhow::Result<String> {
    let [mut filled, mut empty] = [open(server, "backlog")?, open(server, "no_backlog")?];
    filled.execute(FILL)?;
    filled.settle()?;

    let number = Cell::new(0);
    let measure = |session: &mut Session, calls: &str| {
        let begin = Instant::now();
        for _ in 0..100 {
            number.set(number.get() + 1);
            session.execute(&calls.replace('#', &number.get().to_string()))?;
        }
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    };
    let mut rows = String::new();
    for (inbox, calls) in CALLS {
        let comparison = Comparison {
            inbox: &format!("{inbox}, 100 times with 120,000 stored messages"),
            other: "with none",
            clients: 1,
            unit: "ms",
        };
        rows += &comparison.run(
            server,
            [&mut || measure(&mut filled, calls), &mut || {
                measure(&mut empty, calls)
            }],
        )?;
    }
    Ok(rows)
}

/// Creates a database with the declarations, and connects to it.
fn open(server: &Server, database: &str) -> anyhow::Result<Session> {
    server.cluster.createdb(database)?;
    let mut session = server.connect_to(database)?;
    session.execute(DECLARE)?;
    Ok(session)
}
