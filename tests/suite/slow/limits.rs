//! Each limit in `docs/reference.md`: just below it, just above it and far above it, with little time and memory.

use std::{fs, time::Duration};

use inbox_test_support::{
    Database,
    inbox::{Session, server_error, sqlstate},
};

use crate::editions::in_sampled_editions;

/// How much CPU time a session may take. Unlike the time on the clock, it does not depend on what else is running.
const CPU_TIME: Duration = Duration::from_secs(20);

/// Ends a call that would otherwise keep the test waiting.
const TIMEOUT: &str = "SET statement_timeout = '10min'";

/// How much memory a session may take, in kilobytes. The largest values take half of it before the inbox sees them.
const MEMORY: u64 = 600_000;

/// A call with a value of the size `{n}`.
struct Limit {
    call: &'static str,
    highest: u64,
    far_above: u64,
    sqlstate: &'static str,
}

const fn limit(highest: u64, far_above: u64, call: &'static str) -> Limit {
    Limit {
        call,
        highest,
        far_above,
        sqlstate: "22001",
    }
}

const LIMITS: [Limit; 19] = [
    limit(512, 10_000_000, "SELECT inbox_claim(repeat('x', {n}), 'm')"),
    limit(
        512,
        10_000_000,
        "SELECT inbox_declare_sequence(repeat('x', {n}), '1 day')",
    ),
    limit(
        1024,
        10_000_000,
        "SELECT inbox_claim('billing', repeat('x', {n}))",
    ),
    limit(
        1024,
        10_000_000,
        "SELECT inbox_receive('a', '1', repeat('x', {n}))",
    ),
    limit(
        128 << 20,
        256 << 20,
        "SELECT inbox_receive('b', '{n}', 'c', convert_to(repeat('x', {n}), 'UTF8'))",
    ),
    limit(
        1 << 20,
        10 << 20,
        "SELECT inbox_fail('billing', 'key', message_key => convert_to(repeat('x', {n}), 'UTF8'))",
    ),
    limit(
        1 << 20,
        10 << 20,
        r#"SELECT inbox_fail('billing', 'headers', headers => to_jsonb(repeat('x', {n} - 2)))"#,
    ),
    limit(
        1 << 20,
        10 << 20,
        r#"SELECT inbox_annotate('billing', 'm', jsonb_build_object('a', repeat('x', {n} - 9)))"#,
    ),
    limit(
        1_000_000,
        10_000_000,
        "SELECT inbox_claim_batch('billing', array_fill('m'::text, ARRAY[{n}]))",
    ),
    // New messages, then the same as duplicates.
    limit(
        10_000,
        1_000_000,
        "SELECT inbox_take_batch('batch', ids, payload_texts => ids), inbox_done(), inbox_put_batch('batch', ids, payload_texts => ids)
         FROM (SELECT array_agg(i::text) FROM generate_series(1, {n}) AS i) AS b (ids)",
    ),
    limit(
        1000,
        100_000,
        "SELECT inbox_next(consumers => array_fill('nobody'::text, ARRAY[{n}]))",
    ),
    Limit {
        sqlstate: "22023",
        ..limit(
            1000,
            100_000_000,
            "SELECT inbox_fail('billing', 'later', retry_after => '{n} years', payload => 'x')",
        )
    },
    Limit {
        sqlstate: "22023",
        ..limit(
            i64::MAX as u64 - 1,
            i64::MAX as u64,
            r#"SELECT inbox_receive('p', '{n}', 'c', "position" => {n})"#,
        )
    },
    // The last type comes first.
    limit(
        2000,
        20_000,
        r#"SELECT inbox_declare_sequence('chain', '1 day', jsonb_agg(jsonb_build_object('type', 'chain ' || i) || CASE
               WHEN i > 1 THEN jsonb_build_object('releaseCondition', jsonb_build_object('predecessor', 'chain ' || i - 1))
               ELSE '{}' END ORDER BY i DESC)) FROM generate_series(1, {n}) AS i"#,
    ),
    limit(
        1000,
        100_000,
        r#"SELECT inbox_declare_sequence('parts', '1 day', jsonb_build_array('{"type": "parts 1"}'::jsonb, jsonb_build_object(
               'type', 'parts 2', 'releaseCondition', jsonb_build_object('and', jsonb_agg('{"predecessor": "parts 1"}'::jsonb)))))
           FROM generate_series(1, {n})"#,
    ),
    limit(
        10_000,
        100_000,
        r#"SELECT inbox_declare_sequence('all', '1 day', '[{"type": "all"}]' || jsonb_agg(jsonb_build_object(
               'type', 'all ' || type, 'releaseCondition', jsonb_build_object('or', parts))))
           FROM (SELECT i / 1000 AS type, jsonb_agg('{"predecessor": "all"}'::jsonb) AS parts FROM generate_series(1, {n}) AS i GROUP BY 1) AS t"#,
    ),
    limit(
        100,
        2000,
        r#"SELECT inbox_declare_sequence('nested', '1 day', format('[{"type": "nested 1"}, {"type": "nested 2", "releaseCondition": %s}]',
               repeat('{"or": [', {n} - 1) || '{"predecessor": "nested 1"}' || repeat(']}', {n} - 1))::jsonb)"#,
    ),
    Limit {
        sqlstate: "22023",
        ..limit(
            1000,
            100_000_000,
            r#"SELECT inbox_declare_sequence('long', '{n} years', '[{"type": "long"}]')"#,
        )
    },
    Limit {
        sqlstate: "22023",
        ..limit(
            1000,
            100_000_000,
            r#"SELECT inbox_declare_sequence('long', '1 day', '[{"type": "long"}]', expiry_grace => '{n} years')"#,
        )
    },
];

/// Calls with a value of this size in a new session. Returns the SQLSTATE of an error.
fn call(database: &Database, limit: &Limit, size: u64) -> Option<String> {
    let mut session = Session::new(database);
    session.run(TIMEOUT);
    let call = limit.call.replace("{n}", &size.to_string());
    let result = session.query(&call, &[]);
    let read = |file| fs::read_to_string(format!("/proc/{}/{file}", session.pid())).unwrap();
    let nanoseconds = read("schedstat").split(' ').next().unwrap().parse();
    let cpu_time = Duration::from_nanos(nanoseconds.unwrap());
    assert!(cpu_time < CPU_TIME, "{cpu_time:?}: {call}");
    let status = read("status");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.unwrap().trim_end_matches("kB").trim();
    assert!(peak.parse::<u64>().unwrap() < MEMORY, "{peak} kB: {call}");
    let error = result.err()?;
    Some(server_error(&error).code().code().to_owned())
}

#[test]
fn a_value_over_its_limit_is_refused_at_once() {
    in_sampled_editions(|edition| {
        let database = Database::bare();
        database.execute(edition.installation());
        database.execute(
            r#"SELECT inbox_declare_sequence('positions', '1 day', '[{"type": "p"}]', 'position');
               SELECT inbox_declare_sequence('s', '1 day', '[{"type": "a"}, {"type": "b", "releaseCondition": {"predecessor": "a"}}]');
               SELECT inbox_claim('billing', 'm')"#,
        );
        for limit in &LIMITS {
            let state = |size| call(&database, limit, size);
            assert_eq!(state(limit.highest), None, "{}", limit.call);
            for size in [limit.highest + 1, limit.far_above] {
                assert_eq!(
                    state(size).as_deref(),
                    Some(limit.sqlstate),
                    "{size}: {}",
                    limit.call
                );
            }
        }

        let mut session = Session::new(&database);
        let annotate = "SELECT inbox_annotate('billing', 'm', '{\"more\": 1}')";
        assert_eq!(sqlstate(session.query(annotate, &[])), "22001");

        // What was stored can be dumped and handed out.
        session.run("SELECT inbox_skip_gap(inbox_sequence('positions', 'c')), inbox_next(inbox_sequence('positions', 'c'))");
        session.run("COPY sequenced_message TO '/dev/null'; SELECT inbox_receive('long', '1', 'c'), inbox_receive('a', '2', 'c')");
        let size = "SELECT octet_length(payload) FROM inbox_next(consumers => '{s}')";
        assert_eq!(session.value::<i32>(size, &[]), 128 << 20);
        session.run("SELECT inbox_fail('billing', 'error', error => repeat('é', 10 << 20))");
        let error = "SELECT length(last_error) FROM inbox_lookup('billing', 'error')";
        assert_eq!(session.value::<i32>(error, &[]), 1_000_000);
    });
}
