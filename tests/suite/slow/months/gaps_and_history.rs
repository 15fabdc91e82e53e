//! The recipes of the manual that skip gaps after a time, and keep a history.

use super::{manual, recipes};
use crate::editions::in_sampled_editions;
use crate::session::Session;

const METER: &str = "SELECT inbox_declare_sequence('meter', ordering => 'position')";
const OTHER: &str = "SELECT inbox_declare_sequence('other', ordering => 'position')";

/// The arguments of a message of `meter`. Its id and its payload are the context with the position, such as `a2`.
fn reading(context: &str, position: u8) -> String {
    let id = format!("{context}{position}");
    format!("'meter', '{id}', '{context}', '{id}', \"position\" => {position}")
}

/// Runs the job as an operator, and returns the number of gaps that it has skipped.
fn skip_gaps(session: &mut Session) -> usize {
    let page = manual("recipes.md");
    let job = recipes(&page, "## Skip gaps after a time").next().unwrap();
    session.run("SELECT inbox_grant('pg_monitor', 'operator'); SET ROLE pg_monitor");
    let results = session.rows(job);
    session.run("RESET ROLE");
    results.iter().filter(|result| *result == "t").count()
}

#[test]
fn g7_only_old_gaps_of_this_consumer_are_skipped() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[METER, OTHER]);
        session.decline(&reading("old", 3));
        session.dead_letter(&reading("failed", 1));
        session.decline(&reading("failed", 2));
        session.decline("'other', 'o2', 'old', '', NULL, 2");
        session.let_time_pass("59 minutes");
        assert_eq!(skip_gaps(session), 0);

        session.let_time_pass("2 minutes");
        session.decline(&reading("old", 5));
        session.decline(&reading("young", 2));
        assert_eq!(skip_gaps(session), 1);
        assert_eq!(session.drain("meter"), "old3");
        assert_eq!(session.drain("other"), "");
        assert_eq!(skip_gaps(session), 0);
        session.expect(
            "SELECT context_id, skipped_positions FROM inbox_sequences WHERE NOT isempty(skipped_positions)",
            "old|{[1,3)}",
        );
        session.expect("SELECT count(*) FROM inbox_check()", "0");
    });
}

#[test]
fn g7_the_job_leaves_a_gap_that_a_handler_is_filling() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[METER]);
        session.decline(&reading("a", 2));
        session.let_time_pass("2 hours");
        let mut worker = session.another();
        worker.start_handler(&reading("a", 1));
        session.run("SET lock_timeout = '1s'");
        assert_eq!(skip_gaps(session), 0);
        worker.finish_handler();
        assert_eq!(skip_gaps(session), 0);
        assert_eq!(session.drain("meter"), "a2");
    });
}

#[test]
fn g8_a_message_of_a_skipped_gap_is_a_dead_letter_that_blocks_nothing() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[METER]);
        session.decline(&reading("a", 3));
        session.let_time_pass("2 hours");
        assert_eq!(skip_gaps(session), 1);
        assert_eq!(session.drain("meter"), "a3");
        session.decline(&reading("a", 1));
        session.decline(&reading("a", 2));
        session.process(&reading("a", 4));
        let dead = "FROM inbox_messages WHERE status = 'dead' AND idempotence_id";
        session.expect(&format!("SELECT inbox_force(id) {dead} = 'a1'"), "t");
        session.expect(&format!("SELECT inbox_skip(id) {dead} = 'a2'"), "t");
        assert_eq!(session.drain("meter"), "a1");
        session.process(&reading("a", 5));
        session.expect("SELECT count(*) FROM inbox_messages", "0");
    });
}

#[test]
fn g4_the_history_has_one_row_for_each_processed_message() {
    let page = manual("recipes.md");
    let table = recipes(&page, "## Keep a history").next().unwrap();
    let mut lines = page.lines();
    let insert = lines.find(|line| line.starts_with("INSERT INTO history"));
    let prepare = format!("PREPARE keep AS {}", insert.unwrap());
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[METER, table]);
        session.run(&prepare);
        let mut deliver = |position, fails| {
            let message = reading("a", position);
            if session.rows(&format!("BEGIN; SELECT inbox_take({message})")) == ["t"] {
                let id = format!("'a{position}'");
                session.run(&format!("EXECUTE keep('meter', {id}, 'a', {id})"));
            }
            if fails {
                session.run("ROLLBACK");
            } else {
                session.finish_handler();
            }
        };
        let (succeeds, fails) = (false, true);
        for (position, outcome) in [(2, succeeds), (1, fails), (1, succeeds), (1, succeeds)] {
            deliver(position, outcome);
        }
        deliver(2, fails);
        deliver(2, succeeds);
        deliver(2, succeeds);
        session.expect(
            "SELECT string_agg(concat_ws(' ', consumer, context, message_id, encode(payload, 'escape')), ', '
                 ORDER BY processed_at) FROM history",
            "meter a a1 a1, meter a a2 a2",
        );
    });
}
