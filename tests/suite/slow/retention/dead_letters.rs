//! Dead letters stay by default, so neither housekeeping nor a further failure may read them (G9).

use crate::{
    cost::{Growth, assert_growth, measure},
    editions::in_sampled_editions,
};

#[test]
fn g9_housekeeping_reads_no_dead_letter_that_it_keeps() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Constant, 300, |session, name, size| {
            session.run(&format!(
                r#"SELECT inbox_declare_sequence('{name}', messages => '[{{"type": "{name}.a"}}]');
                SELECT inbox_fail('{name}.a', n::text, inbox_sequence('{name}', n::text), payload => 'p'),
                    inbox_fail('plain {name}', n::text, payload => 'p')
                FROM generate_series(1, {size}) AS n"#
            ));
            session.let_time_pass("60 days");
            session.housekeep();
            let kept = format!("SELECT count(*) FROM inbox_messages WHERE name ~ '{name}'");
            assert_eq!(session.number(&kept), 2 * size);
            measure(session, "SELECT FROM inbox_housekeeping()", 1)
        });
    });
}

/// A batch has 100 messages here. Both kinds of dead letters are overdue, but one blocks its stream, and the other
/// belongs to an instance that is still open. The first kind all have the same time, as if one statement had made them.
#[test]
fn g9_housekeeping_reads_one_batch_of_the_overdue_dead_letters_that_must_stay() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Constant, 100, |session, name, size| {
            let stored = |consumer: &str| {
                format!("SELECT count(*) FROM inbox_messages WHERE name = '{consumer} {name}'")
            };
            session.run(&format!(
                r#"UPDATE inbox_setting SET value = '30 days' WHERE name = 'dead_letter_retention';
                SELECT inbox_declare_sequence('line {name}', ordering => 'arrival'),
                    inbox_declare_sequence('open {name}', '1 year', '[{{"type": "{name}.a"}}]');
                SELECT inbox_record_failure('line {name}', n::text, n::text, 'p', max_attempts => 1),
                    inbox_record_failure('open {name}', n::text, n::text, 'p', type => '{name}.a', max_attempts => 1)
                FROM generate_series(1, {size}) AS n;
                UPDATE sequenced_message SET state_changed_at = now() WHERE message_type = 'line {name}';
                SELECT inbox_record_failure('plain {name}', 'last', NULL, 'p', max_attempts => 1)"#
            ));
            session.let_time_pass("60 days");
            // One run gets past them all, to the dead letter that it can delete.
            while session.rows("SELECT more FROM inbox_housekeeping(100)") == ["t"] {}
            assert_eq!(session.number(&stored("plain")), 0);
            assert_eq!(session.number(&stored("line")), size);
            let batches =
                "SELECT inbox_housekeeping(size) FROM unnest('{100,100,100}'::integer[]) AS size";
            let cost = measure(session, batches, 3);

            // Later batches come back to those that block nothing any more.
            session.run(&format!(
                "SELECT inbox_declare_sequence('line {name}', ordering => 'arrival', on_failure => 'skip')"
            ));
            for _ in 0..size / 25 + 4 {
                session.run("SELECT inbox_housekeeping(100)");
            }
            assert_eq!(session.number(&stored("line")), 0);
            cost
        });
    });
}

#[test]
fn one_statement_fails_many_messages_in_linear_time() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Linear, 200, |session, name, size| {
            session.run(&format!(
                r#"SELECT inbox_declare_sequence('{name}', messages => '[{{"type": "{name}.a"}}]')"#
            ));
            let fail = format!(
                "SELECT FROM generate_series(1, {size}) AS n, inbox_sequence('{name}', n::text) AS instance
                 WHERE CASE WHEN inbox_claim('plain {name}', n::text) AND inbox_claim('{name}.a', n::text, instance)
                     THEN inbox_fail('plain {name}', n::text) AND inbox_fail('{name}.a', n::text, instance) END"
            );
            measure(session, &fail, size)
        });
    });
}
