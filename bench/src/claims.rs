//! `inbox_claim` against the INSERT that you would write by hand, and batches against single claims.

use std::fmt::Write;

use crate::{
    compare::{Comparison, quantile, take_turns},
    server::{INSTANCES, NEW_ID, Server},
    workload::INBOX_SQL,
};

const PLAIN_CLAIM: &str = "SELECT inbox_claim('billing', :id);";

const PLAIN_INSERT: &str = "\
INSERT INTO one_table (consumer, message_id) VALUES ('billing', :id) ON CONFLICT DO NOTHING;";

const SEQUENCED_CLAIM: &str = "SELECT inbox_claim('order.placed', :id, :instance);";

const SEQUENCED_INSERT: &str = "\
INSERT INTO sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id) \
VALUES ('order.placed', :id, :instance) ON CONFLICT DO NOTHING;";

/// Messages in a batch.
const BATCH: u32 = 100;

pub(crate) fn single(server: &Server) -> anyhow::Result<String> {
    let compare = |comparison: Comparison<'_>, inbox, other| {
        let run = |statement| {
            let script =
                format!("{NEW_ID}\\set instance random(1, {INSTANCES}) * 2 - 1\n{statement}\n");
            server.pgbench(&script, comparison.clients, 1)
        };
        comparison.run(server, [&mut || run(inbox), &mut || run(other)])
    };
    let sequenced = |clients| Comparison {
        inbox: "`inbox_claim` for a sequence",
        other: "`INSERT … ON CONFLICT DO NOTHING` into the same table",
        clients,
        unit: "/s",
    };
    let plain = |clients| Comparison {
        inbox: "`inbox_claim` for a plain consumer",
        other: "the same `INSERT` into one table, which you have to clean up",
        clients,
        unit: "/s",
    };
    Ok(compare(sequenced(1), SEQUENCED_CLAIM, SEQUENCED_INSERT)?
        + &compare(sequenced(4), SEQUENCED_CLAIM, SEQUENCED_INSERT)?
        + &compare(plain(1), PLAIN_CLAIM, PLAIN_INSERT)?
        + &compare(plain(4), PLAIN_CLAIM, PLAIN_INSERT)?
        + &compare(plain(16), PLAIN_CLAIM, PLAIN_INSERT)?)
}

/// Plain claims with the extension and with `inbox.sql`, against the same INSERT.
pub(crate) fn installations(server: &Server) -> anyhow::Result<String> {
    let without_extension = Server::start(server.is_quick, Vec::new(), server.duration)?;
    without_extension.store_claims()?;
    let mut session = without_extension.connect()?;
    session.execute(include_str!("../../sql/move/from-extension.sql"))?;
    session.execute(INBOX_SQL)?;

    let mut table = "
Claims a second:

| clients | extension | `inbox.sql` | `INSERT … ON CONFLICT DO NOTHING` |
|--:|--:|--:|--:|
"
    .to_owned();
    for clients in [1, 4, 16] {
        let run = |server: &Server, statement| {
            server.pgbench(&format!("{NEW_ID}{statement}\n"), clients, 1)
        };
        let figures = take_turns(
            server,
            [
                &mut || run(server, PLAIN_CLAIM),
                &mut || run(&without_extension, PLAIN_CLAIM),
                &mut || run(server, PLAIN_INSERT),
            ],
        )?;
        let [extension, file, insert] = figures.map(|mut it| quantile(&mut it, 0.5));
        writeln!(
            table,
            "| {clients} | {extension:.0} | {file:.0} | {insert:.0} |"
        )?;
    }
    Ok(table)
}

pub(crate) fn batches(server: &Server) -> anyhow::Result<String> {
    let new_ids: String = (1..=BATCH)
        .map(|it| NEW_ID.replace(" id ", &format!(" id{it} ")))
        .collect();
    let ids: Vec<_> = (1..=BATCH).map(|it| format!(":id{it}::text")).collect();
    let claim = format!(
        "SELECT inbox_claim_batch('billing', ARRAY[{}]);",
        ids.join(", ")
    );
    let batch = format!("{new_ids}{claim}");
    let single = format!("{NEW_ID}{PLAIN_CLAIM}");
    let rows: Vec<_> = (1..=BATCH)
        .map(|it| format!("('billing', :id{it})"))
        .collect();
    let insert = format!(
        "{new_ids}INSERT INTO one_table (consumer, message_id) VALUES {} ON CONFLICT DO NOTHING;",
        rows.join(", ")
    );
    let comparison = |clients, other| Comparison {
        inbox: "`inbox_claim_batch`, 100 messages",
        other,
        clients,
        unit: "/s",
    };
    let run = |script: &str, clients, messages| server.pgbench(script, clients, messages);
    let mut table = comparison(1, "`inbox_claim`").run(
        server,
        [&mut || run(&batch, 1, BATCH), &mut || run(&single, 1, 1)],
    )?;
    for clients in [1, 4, 16] {
        let inserts = "one `INSERT` of 100 rows, which you have to clean up";
        table += &comparison(clients, inserts).run(
            server,
            [&mut || run(&batch, clients, BATCH), &mut || {
                run(&insert, clients, BATCH)
            }],
        )?;
    }
    Ok(table)
}
