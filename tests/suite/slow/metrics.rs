//! The metrics that come from tables, as a monitor sees them in both editions (G8).

use inbox_test_support::{Database, cluster};

use crate::editions::{EDITIONS, Edition, in_sampled_editions};

/// Returns an inbox, and the name of a role with monitor access to it.
fn monitored(edition: Edition) -> (Database, String) {
    let database = edition.database(cluster());
    let role = format!("monitor_{}", database.name());
    database.execute(&format!(
        "CREATE ROLE {role}; SELECT inbox_grant('{role}', 'monitor')"
    ));
    (database, role)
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
    in_sampled_editions(|edition| {
        let (database, role) = monitored(edition);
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
    });
}

#[test]
fn a_leased_message_does_not_count_as_unfetched() {
    in_sampled_editions(|edition| {
        let (database, role) = monitored(edition);
        database.execute(
            "SELECT inbox_put('mail', '1', payload => '');
             UPDATE sequenced_message SET state_changed_at = state_changed_at - interval '2 days',
                 next_attempt_at = next_attempt_at - interval '2 days'",
        );
        let days = || {
            samples(
                &database,
                &role,
                "round(value / 86400)",
                "name ~ 'oldest_ready'",
            )
        };
        assert_eq!(days(), ["oldest_ready_seconds consumer=mail 2"]);
        database.execute("SELECT inbox_poll('mail', lease => '1 hour')");
        assert_eq!(days(), ["oldest_ready_seconds consumer=mail 0"]);
    });
}

#[test]
fn a_put_during_a_handler_counts_as_unfetched_until_the_next_poll() {
    in_sampled_editions(|edition| {
        let (database, role) = monitored(edition);
        database.execute(
            "SELECT inbox_declare_sequence('line', ordering => 'arrival');
             SELECT inbox_put('line', '1', 'c', '');
             SELECT inbox_poll('line', lease => '1 hour')",
        );
        let mut handler = database.observer();
        handler
            .batch_execute("BEGIN; SELECT inbox_take('line', '1', 'c', '')")
            .unwrap();
        database.execute(
            "SELECT inbox_put('line', '2', 'c', '');
             UPDATE sequenced_message SET state_changed_at = state_changed_at - interval '2 days'
             WHERE state = 'INCOMING'",
        );
        let condition = "name ~ 'oldest' AND value > 0";
        let days = || samples(&database, &role, "round(value / 86400)", condition);
        assert_eq!(days(), [""; 0], "a worker has the context");
        handler
            .batch_execute("SELECT inbox_done(); COMMIT")
            .unwrap();
        assert_eq!(days(), ["oldest_ready_seconds sequence=line 2"]);
        database.execute("SELECT inbox_poll('line', lease => '1 hour')");
        assert_eq!(days(), [""; 0]);
    });
}

/// These are the inputs of the critical alerts, and of `SequentialInboxLeaseExpired`.
#[test]
fn a_handler_beyond_its_lease_does_not_count_as_unfetched() {
    in_sampled_editions(|edition| {
        let (database, role) = monitored(edition);
        database.execute(
            r#"SELECT inbox_declare_sequence('order', messages => '[{"type": "a"}, {"type": "b"}]');
               SELECT inbox_put('mail', '1', payload_text => ''),
                   inbox_put('order', '1', 'o', payload_text => '', type => 'a'),
                   inbox_put('order', '2', 'o', payload_text => '', type => 'b');
               SELECT inbox_poll('mail'), inbox_poll('order', max_per_context => 1);
               UPDATE sequenced_message SET state_changed_at = state_changed_at - interval '3 days',
                   leased_until = leased_until - interval '2 days'"#,
        );
        let mut handler = database.observer();
        handler
            .batch_execute(
                "BEGIN; SELECT inbox_take('mail', '1', payload_text => ''),
                     inbox_take('order', '1', 'o', payload_text => '', type => 'a')",
            )
            .unwrap();
        let condition = "name ~ 'oldest' AND value > 0";
        let days = || samples(&database, &role, "round(value / 86400)", condition);
        assert_eq!(
            days(),
            [
                "oldest_expired_lease_seconds consumer=mail 2",
                "oldest_expired_lease_seconds sequence=order 2"
            ]
        );
        // Nobody has polled the second message of the order.
        handler
            .batch_execute("SELECT inbox_done(); COMMIT")
            .unwrap();
        assert_eq!(days(), ["oldest_ready_seconds sequence=order 3"]);
    });
}

#[test]
fn a_pause_is_shown_with_the_labels_of_the_ages() {
    in_sampled_editions(|edition| {
        let (database, role) = monitored(edition);
        database.execute(
            "SELECT inbox_declare_sequence('customer', ordering => 'arrival'),
                 inbox_declare_sequence('idle', ordering => 'arrival');
             SELECT inbox_put('customer', '1', 'c', payload_text => ''), inbox_put('customer', '2', payload_text => ''),
                 inbox_record_failure('dead', '3', payload_text => '', max_attempts => 1);
             SELECT inbox_pause(name) FROM unnest('{customer,idle,new}'::text[]) AS name;
             UPDATE inbox_paused_consumer SET paused_at = paused_at - interval '2 days'",
        );
        let paused = || samples(&database, &role, "round(value / 86400)", "name ~ 'paused'");
        assert_eq!(
            paused(),
            [
                "paused_seconds consumer=customer 2",
                "paused_seconds consumer=new 2",
                "paused_seconds sequence=customer 2",
                "paused_seconds sequence=idle 2"
            ]
        );
        let views = || -> Vec<String> {
            database.value(
                "SELECT ARRAY(SELECT concat_ws(' ', name, paused_at IS NOT NULL) FROM inbox_consumers ORDER BY name)
                     || ARRAY(SELECT concat_ws(' ', idempotence_id, paused) FROM inbox_messages ORDER BY id)
                     || ARRAY(SELECT concat_ws(' ', context_id, paused) FROM inbox_sequences)",
            )
        };
        let expected = ["customer t", "dead f", "new t", "1 t", "2 t", "3 f", "c t"];
        assert_eq!(views(), expected);
        database.execute(
            "SELECT inbox_resume(name) FROM unnest('{customer,idle,new}'::text[]) AS name",
        );
        assert_eq!(paused(), [""; 0]);
        assert_eq!(
            views(),
            ["customer f", "dead f", "1 f", "2 f", "3 f", "c f"]
        );
    });
}

#[test]
fn a_skipped_position_does_not_count_as_processed() {
    in_sampled_editions(|edition| {
        let (database, _) = monitored(edition);
        // 2 is a gap, 4 is skipped, 5 is a dead letter that holds nothing back, 7 is missing, and 8 is forced.
        database.execute(
            r#"SELECT inbox_declare_sequence(name, messages => messages::jsonb, ordering => 'position', on_failure => 'skip')
               FROM (VALUES ('stream', '[]'), ('ends', '[{"type": "e"}, {"type": "end", "final": true}]')) AS s (name, messages);
               SELECT inbox_put(name, n::text, 'c', type => 'e', "position" => n, payload_text => '')
               FROM sequence_type, unnest('{1,3,4,5,6,8}'::bigint[]) AS n;
               SELECT inbox_next(id) FROM sequence_instance;
               SELECT inbox_skip_gap(id) FROM sequence_instance;
               SELECT inbox_next(id) FROM sequence_instance;
               SELECT inbox_skip(id) FROM inbox_messages WHERE position = 4;
               SELECT inbox_fail_message(id) FROM inbox_messages WHERE position = 5;
               SELECT inbox_next(id) FROM sequence_instance;
               SELECT inbox_force(id) FROM inbox_messages WHERE position = 8;
               SELECT inbox_next(id) FROM sequence_instance"#,
        );
        let progress = || -> Vec<String> {
            database.value(
                "SELECT array_agg(concat_ws(' ', sequence_name, processed, skipped_positions) ORDER BY sequence_name)
                 FROM inbox_sequences",
            )
        };
        assert_eq!(
            progress(),
            ["ends 4 {[2,3),[4,6)}", "stream 4 {[2,3),[4,6)}"]
        );
        // Older versions have left only the records. A stream of theirs has no trace of its gaps.
        database.execute("UPDATE sequence_instance SET skipped_positions = '{}'");
        assert_eq!(progress(), ["ends 4 {[4,6)}", "stream 5 {[4,6)}"]);
    });
}

/// These are the inputs of the alert `SequentialInboxHousekeepingNotRun`.
#[test]
fn scheduled_housekeeping_reports_its_last_run() {
    in_sampled_editions(|edition| {
        let (database, role) = monitored(edition);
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
    });
}

#[test]
fn both_editions_report_the_same_samples() {
    let [extension, standalone] = EDITIONS.map(monitored).map(|(database, role)| {
        database.execute(include_str!("../../../console/example.sql"));
        let version = format!("labels ->> 'extension' = '{}'", env!("CARGO_PKG_VERSION"));
        assert_eq!(samples(&database, &role, "value", &version).len(), 1);
        let exact = "CASE WHEN name !~ 'seconds|claim_table|snapshot' THEN value END";
        samples(&database, &role, exact, "type <> 'info'")
    });
    assert!(standalone.contains(&"dead_letters consumer=billing 4".to_owned()));
    assert_eq!(extension, standalone);
}

/// The query of an alert asks for a few metrics, and a backlog can be large.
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
