//! A call costs what it returns. Each test counts pages and rows at one size, and at ten times that
//! size.

use crate::{
    cost::{ALL, Growth, Ordering, assert_growth, measure, measure_procedure},
    editions::in_sampled_editions,
    quiet::QuietSession,
    session::{ACCOUNT, LINE, ORDER, SKIPPING_LINE, Session},
};

#[test]
fn a_poll_does_not_read_leased_contexts() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Constant, 60, |session, name, leased| {
            Ordering::Conditions.declare(session, name);
            session.run(&Ordering::Conditions.batch("put", name, 1, 2 * (leased + 10), 2));
            let poll = |count: u64| {
                format!("SELECT FROM inbox_poll('{name}', {count}, '1 hour', max_per_context => 1)")
            };
            assert_eq!(session.rows(&poll(leased)).len() as u64, leased);
            measure(session, &poll(10), 10)
        });
    });
}

#[test]
fn a_poll_does_not_lock_leased_contexts() {
    in_sampled_editions(|edition| {
        let mut worker = edition.session(&[ORDER]);
        let mut poller = worker.another();
        worker.put("'order', '1', 'c', 'x', 'placed'");
        worker.put("'order', '2', 'c', 'x', 'noted'");
        worker.expect("SELECT id FROM inbox_poll('order', 1, '1 hour')", "1");

        poller.expect("BEGIN; SELECT id FROM inbox_poll('order')", "");
        worker.run("SELECT FROM sequence_instance FOR UPDATE NOWAIT");
        worker.process("'order', '1', 'c', 'x', 'placed'");
        poller.run("COMMIT");
    });
}

/// As after a deployment. Each of these polls returns one message, which is `alone`.
#[test]
fn a_poll_does_not_read_all_expired_leases() {
    in_sampled_editions(|edition| {
        for ordering in [Ordering::Plain, Ordering::Arrival] {
            assert_growth(edition, Growth::Constant, 60, |session, name, size| {
                ordering.declare(session, name);
                session.run(&ordering.batch("put", name, 1, size, 1));
                let poll = format!("SELECT FROM inbox_poll('{name}', {size}, '1 hour')");
                assert_eq!(session.rows(&poll).len() as u64, size);
                session.let_time_pass("2 hours");
                measure(session, &poll, 1)
            });
        }
    });
}

#[test]
fn a_poll_of_many_contexts_is_linear() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Linear, 200, |session, name, size| {
            Ordering::Arrival.declare(session, name);
            session.run(&Ordering::Arrival.batch("put", name, 1, size, 1));
            measure(
                session,
                &format!("SELECT FROM inbox_poll('{name}', {size})"),
                size,
            )
        });
    });
}

/// Stores the messages 2 to `last` while the handler of message 1 runs.
fn put_during_a_handler(session: &mut Session, name: &str, last: u64) {
    Ordering::Arrival.declare(session, name);
    let first = format!("'{name}', 'm1', 'c0', 'x'");
    session.put(&first);
    let mut handler = session.another();
    handler.start_handler(&first);
    session.run(&Ordering::Arrival.batch("put", name, 2, last, ALL));
    handler.finish_handler();
}

/// If one call had to place them all, a `statement_timeout` would end every poll.
#[test]
fn a_poll_places_a_limited_number_of_incoming_messages() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Constant, 110, |session, name, size| {
            put_during_a_handler(session, name, size);
            measure(
                session,
                &format!("SELECT FROM inbox_poll('{name}', 10)"),
                10,
            )
        });
    });
}

#[test]
fn incoming_messages_keep_their_order_across_polls() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[]);
        put_during_a_handler(&mut session, "line", 230);
        session.decline("'line', 'm231', 'c0', 'x'");
        session.put("'line', 'm232', 'c0', 'x'");
        let ids: Vec<String> = (2..=232).map(|n| format!("m{n}")).collect();
        assert_eq!(session.drain("line"), ids.join(" "));
    });
}

/// Five messages of 3 MB stay below 16 MiB, and the sixth passes it.
#[test]
fn a_poll_ends_at_16_mib_and_leases_only_what_it_returns() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[LINE, ACCOUNT]);
        let payload = "payload_text => repeat('x', 3000000)";
        let parts =
            "payload_text => repeat('x', 1000000), message_key => repeat('k', 1000000)::bytea,
                     headers => jsonb_build_object('h', repeat('h', 1000000))";
        for (consumer, context, content) in [
            ("files", "NULL", payload),
            ("parts", "NULL", parts),
            ("line", "'c' || n", payload),
            ("account", "'c'", payload),
        ] {
            session.run(&format!(
                "SELECT inbox_put('{consumer}', 'm' || n, {context}, {content}, \"position\" => n)
                 FROM generate_series(1, 8) AS n"
            ));
            let poll = format!("SELECT id FROM inbox_poll('{consumer}', lease => '1 hour')");
            let ids = session.rows(&poll);
            assert!(matches!(ids.len(), 5 | 6), "{consumer}: {ids:?}");
            let leased =
                format!("SELECT count(leased_until) FROM inbox_messages WHERE name = '{consumer}'");
            assert_eq!(session.number(&leased), ids.len() as u64, "{consumer}");
        }
    });
}

#[test]
fn a_dead_letter_that_blocks_nothing_does_not_shorten_a_poll() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[SKIPPING_LINE]);
        session.dead_letter("'line', 'dead', 'c0', 'x'");
        session.run(&Ordering::Arrival.batch("put", "line", 1, 50, ALL));
        session.expect("SELECT count(*) FROM inbox_poll('line')", "50");
    });
}

#[test]
fn a_take_does_not_read_dead_letters_that_block_nothing() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Constant, 25, |session, name, size| {
            session.run(&SKIPPING_LINE.replace("line", name));
            session.run(&format!(
                "SELECT inbox_record_failure('{name}', 'dead' || n, 'c0', 'x', max_attempts => 1)
                 FROM generate_series(1, {size}) AS n"
            ));
            session.run(&Ordering::Arrival.batch("put", name, 1, 3, ALL));
            measure(
                session,
                &format!("SELECT WHERE inbox_take('{name}', 'm1', 'c0', 'x')"),
                1,
            )
        });
    });
}

/// The first message is processed or skipped by itself, and a batch takes the others.
fn assert_linear_batch(ordering: Ordering, is_stored: bool) {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Linear, 80, |session, name, size| {
            ordering.declare(session, name);
            session.run(&ordering.batch("put", name, 1, if is_stored { size + 1 } else { 1 }, ALL));
            if matches!(ordering, Ordering::Arrival) {
                let skip =
                    format!("SELECT inbox_skip(min(id)) FROM inbox_messages WHERE name = '{name}'");
                session.expect(&skip, "t");
            } else {
                session.process(&format!("'{name}', 'm1', 'c0', 'x', '{name}.step', 1"));
            }
            measure(
                session,
                &ordering.batch("take", name, 2, size + 1, ALL),
                size,
            )
        });
    });
}

#[test]
fn a_stored_or_new_batch_of_one_context_is_linear() {
    for ordering in [Ordering::Conditions, Ordering::Final, Ordering::Arrival] {
        for is_stored in [true, false] {
            println!("{ordering:?}, stored: {is_stored}");
            assert_linear_batch(ordering, is_stored);
        }
    }
}

/// As the recipe does it: from the last message to the first, so that no skip releases the next one.
fn assert_linear_skip(store: impl Fn(&mut Session, &str, u64) + Sync) {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Linear, 100, |session, name, size| {
            store(session, name, size);
            let skip = format!(
                "SELECT inbox_skip(id) FROM inbox_messages
                 WHERE name = '{name}' AND context_id = 'c0' ORDER BY position DESC, id DESC"
            );
            let cost = measure(session, &skip, size);
            session.expect("SELECT count(*) FROM inbox_messages", "0");
            cost
        });
    });
}

#[test]
fn skipping_a_whole_context_is_linear() {
    for ordering in [
        Ordering::Arrival,
        Ordering::Position,
        Ordering::Final,
        Ordering::Conditions,
    ] {
        assert_linear_skip(|session, name, size| {
            ordering.declare(session, name);
            session.run(&ordering.batch("put", name, 1, size, ALL));
        });
    }
}

#[test]
fn skipping_messages_that_wait_for_a_condition_is_linear() {
    assert_linear_skip(|session, name, size| {
        session.run(&format!(
            r#"SELECT inbox_declare_sequence('{name}', messages => '[{{"type": "{name}.start"}},
                   {{"type": "{name}.step", "releaseCondition": {{"predecessor": "{name}.start"}}}}]')"#
        ));
        session.run(&Ordering::Conditions.batch("put", name, 1, size, ALL));
    });
}

/// A plan that read all index entries of the context would fetch no further row, and few pages.
#[test]
fn a_message_with_a_position_does_not_read_the_backlog_of_its_context() {
    in_sampled_editions(|edition| {
        let mut session = QuietSession::new(edition);
        let [_, small, large] = [("warm", 20), ("small", 900), ("large", 9000)].map(|(name, size)| {
            Ordering::Position.declare(&mut session, name);
            session.run(&Ordering::Position.batch("put", name, 1, size, ALL));
            let call = |verb: &str, n: u64| {
                format!("SELECT WHERE inbox_{verb}('{name}', 'm{n}', 'c0', 'x', \"position\" => {n})")
            };
            [call("put", size + 1), call("take", 1)].map(|it| measure(&mut session, &it, 1).pages)
        });
        assert!(
            small
                .iter()
                .zip(large)
                .all(|(small, large)| large < small + 15),
            "put and take read {small:?} pages, and {large:?} at ten times the backlog"
        );
    });
}

/// `RETRIED=10000` compares 10,000 dead letters with 100,000.
#[test]
fn retrying_all_dead_letters_is_linear() {
    let size = std::env::var("RETRIED").map_or(60, |it| it.parse().unwrap());
    in_sampled_editions(|edition| {
        for (ordering, per_context) in [
            (Ordering::Plain, 1),
            (Ordering::Conditions, 2),
            (Ordering::Arrival, ALL),
            (Ordering::Position, ALL),
        ] {
            assert_growth(edition, Growth::Linear, size, |session, name, size| {
                ordering.declare(session, name);
                session.run(&format!(
                    "UPDATE sequence_type SET on_failure = 'skip' WHERE name = '{name}'"
                ));
                let context = format!(
                    "(SELECT 'c' || n / {per_context} FROM sequence_type WHERE name = '{name}')"
                );
                session.run(&format!(
                    "DO $$ BEGIN FOR n IN 0 .. {size} - 1 LOOP
                         PERFORM inbox_record_failure('{name}', n::text, {context}, 'x', 'failed', '{name}.step', n + 1,
                             max_attempts => 1);
                         COMMIT;
                     END LOOP; END $$"
                ));
                let call = format!("CALL inbox_retry_all('{name}')");
                measure_procedure(session, &call, &format!("{size}|0"))
            });
        }
    });
}
