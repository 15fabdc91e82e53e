//! The metrics that come from tables, as a monitor sees them in both editions (G8).

use inbox_test_support::Database;

/// Returns an inbox of each edition, and the name of a role with monitor access to it.
fn editions() -> [(Database, String); 2] {
    [
        "CREATE EXTENSION sequential_inbox",
        include_str!("../../client/inbox.sql"),
    ]
    .map(|install| {
        let database = Database::bare();
        let role = format!("monitor_{}", database.name());
        database.execute(install);
        database.execute(&format!(
            "CREATE ROLE {role}; SELECT inbox_grant('{role}', 'monitor')"
        ));
        (database, role)
    })
}

/// Returns the samples that meet a condition: the name, the values of the labels, and `value`.
fn samples(database: &Database, role: &str, value: &str, condition: &str) -> Vec<String> {
    let mut session = database.observer();
    session
        .batch_execute(&format!("SET ROLE {role}; SET search_path = ''"))
        .unwrap();
    let query = format!(
        "SELECT concat_ws(' ', substr(name, 18),
             (SELECT string_agg(key || '=' || value, ' ' ORDER BY key) FROM jsonb_each_text(labels)), {value}) COLLATE \"C\"
         FROM public.inbox_metrics() WHERE {condition} ORDER BY 1"
    );
    let rows = session.query(&query, &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn messages_from_put_are_ready_or_waiting() {
    for (database, role) in editions() {
        database.execute(
            "SELECT inbox_declare_sequence('customer', ordering => 'arrival'),
                 inbox_declare_sequence('account', ordering => 'position');
             SELECT inbox_put('mail', n::text, payload => ''),
                 inbox_put('customer', n::text, 'c', '', type => 'label ' || n),
                 inbox_put('account', n::text, 'a', '', \"position\" => n + 1)
             FROM generate_series(1, 3) AS n",
        );
        // One more arrives while a handler holds its context.
        let mut handler = database.observer();
        handler
            .batch_execute("BEGIN; SELECT inbox_take('customer', '1', 'c', '')")
            .unwrap();
        database.execute("SELECT inbox_put('customer', '4', 'c', '')");
        assert_eq!(
            samples(
                &database,
                &role,
                "value",
                "name ~ 'messages|dead|retries|overdue'"
            ),
            [
                "messages consumer=mail state=ready 3",
                "messages message_type=account sequence=account state=ready 0",
                "messages message_type=account sequence=account state=waiting 3",
                "messages message_type=customer sequence=customer state=ready 1",
                "messages message_type=customer sequence=customer state=waiting 3",
            ]
        );
    }
}

#[test]
fn a_leased_message_does_not_count_as_unfetched() {
    for (database, role) in editions() {
        database.execute(
            "SELECT inbox_put('mail', '1', payload => '');
             UPDATE sequenced_message SET state_changed_at = state_changed_at - interval '2 days',
                 next_attempt_at = next_attempt_at - interval '2 days'",
        );
        let days = || samples(&database, &role, "round(value / 86400)", "name ~ 'oldest'");
        assert_eq!(days(), ["oldest_ready_seconds consumer=mail 2"]);
        database.execute("SELECT inbox_poll('mail', lease => '1 hour')");
        assert_eq!(days(), ["oldest_ready_seconds consumer=mail 0"]);
    }
}

/// These are the inputs of the alert `SequentialInboxHousekeepingNotRun`.
#[test]
fn scheduled_housekeeping_reports_its_last_run() {
    for (database, role) in editions() {
        let is_recent = "value > date_part('epoch', pg_postmaster_start_time())";
        let status = || samples(&database, &role, is_recent, "name ~ 'last_run|preloaded'");
        assert_eq!(status(), ["library_preloaded f"]);
        database.execute("CALL inbox_run_housekeeping()");
        assert_eq!(
            status(),
            [
                "housekeeping_last_run_timestamp_seconds t",
                "library_preloaded f"
            ]
        );
    }
}

#[test]
fn both_editions_report_the_same_samples() {
    let [extension, standalone] = editions().map(|(database, role)| {
        database.execute(include_str!("../../console/example.sql"));
        let version = format!("labels ->> 'extension' = '{}'", env!("CARGO_PKG_VERSION"));
        assert_eq!(samples(&database, &role, "value", &version).len(), 1);
        let exact = "CASE WHEN name !~ 'seconds|claim_table' THEN value END";
        samples(&database, &role, exact, "type <> 'info'")
    });
    assert!(standalone.contains(&"dead_letters consumer=billing 4".to_owned()));
    assert_eq!(extension, standalone);
}

/// `postgres_exporter` runs one query for each metric, and a backlog can be large.
#[test]
fn stored_messages_are_read_once_and_only_if_needed() {
    let database = Database::new();
    for (condition, expected) in [
        ("true", Some(1)),
        ("name = 'sequential_inbox_rotations_total'", None),
    ] {
        let mut session = database.observer();
        let scrape = format!(
            "BEGIN; SET track_functions = 'pl'; SELECT * FROM inbox_metrics() WHERE {condition}"
        );
        session.batch_execute(&scrape).unwrap();
        let calls = "SELECT pg_stat_get_xact_function_calls('_inbox_message_samples'::regproc)";
        let calls: Option<i64> = session.query_one(calls, &[]).unwrap().get(0);
        assert_eq!(calls, expected, "{condition}");
    }
}
