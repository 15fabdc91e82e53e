//! A batch has the same results, and leaves the same state, as single calls in its order.
//!
//! Each round makes the single calls, rolls them back, and commits the batch. Between rounds,
//! messages fail or are postponed, and operators step in or pause. `BATCH_SEEDS=5000` runs longer.

mod calls;
mod producer;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
};

use calls::Call;
use fastrand::Rng;
use inbox_test_support::{Database, with_repeats};
use postgres::{Client, SimpleQueryMessage};
use producer::{CONSUMERS, Message, Producer};

const ROUNDS: usize = 8;

/// From this size on, the number of function calls tells set-based code from a loop.
const LARGE: usize = 12;

/// The size of a batch with a single context.
const LONG: usize = 30;

#[test]
fn batches_of_inbox_sql_equal_single_calls() {
    compare(include_str!("../../../../client/inbox.sql"));
}

fn seeds() -> usize {
    let default = if with_repeats() { 120 } else { 60 };
    env::var("BATCH_SEEDS").map_or(default, |it| it.parse().unwrap())
}

fn compare(install: &str) -> Inbox {
    let database = Database::bare();
    database.execute(install);
    database.execute(include_str!("setup.sql"));
    let mut inbox = Inbox {
        client: database.observer(),
        log: Vec::new(),
        set_based: BTreeSet::new(),
    };
    inbox
        .rows("SET track_functions = 'all'; SET jit = off; SET synchronous_commit = off")
        .unwrap();
    for seed in 0..seeds() {
        inbox.run(seed);
    }
    // Otherwise this test would only compare a loop with itself.
    for path in SET_BASED {
        assert!(
            inbox.set_based.contains(*path),
            "never set-based: {path}; only {:?}",
            inbox.set_based
        );
    }
    inbox
}

/// The function, the consumer and the kind of batch for which there is set-based code.
const SET_BASED: &[&str] = &[
    "claim plain new",
    "put plain new",
    "put arrival new",
    "put stream new",
    "put conditions new",
    "receive arrival new",
    "receive stream new",
    "receive conditions new",
    "take plain new",
    "take arrival new",
    "take stream new",
    "take conditions new",
    "take plain polled",
    "take arrival polled",
    "take stream polled",
];

/// What calls have returned and stored, or their SQLSTATEs.
type Outcome = Result<BTreeSet<String>, Vec<String>>;

struct Inbox {
    client: Client,
    /// The statements of the current seed.
    log: Vec<String>,
    set_based: BTreeSet<String>,
}

impl Inbox {
    /// The seeds go through all consumers, then all functions, at first without flaws.
    fn run(&mut self, seed: usize) {
        let rng = &mut Rng::with_seed(seed as u64);
        let producer = &mut Producer::new(&CONSUMERS[seed % CONSUMERS.len()]);
        let functions = match producer.consumer.name {
            "plain" => ["take", "put", "claim"],
            _ => ["take", "put", "receive"],
        };
        let lap = seed / CONSUMERS.len();
        let (usual, flaws) = (
            functions[lap % 3],
            if lap < 3 { 0 } else { 1 + lap / 3 % 3 },
        );
        self.log = vec![format!("-- seed {seed}")];
        self.rows("SELECT inbox_reset()").unwrap();
        for round in 0..ROUNDS {
            let polls = round == 1 && usual == "put" || rng.u8(..4) == 0;
            let polled = if polls {
                self.poll(producer)
            } else {
                Vec::new()
            };
            let (any, count) = (rng.choice(functions).unwrap(), rng.usize(..8));
            let (kind, function, batch) = match round {
                0 => ("new", usual, producer.clean(rng, LARGE)),
                _ if !polled.is_empty() => ("polled", "take", polled),
                _ => (
                    "new",
                    if rng.bool() { usual } else { any },
                    producer.clean(rng, count),
                ),
            };
            let call = Call {
                function,
                consumer: producer.consumer.name,
                has_text: flaws > 0 && rng.bool(),
            };
            let batch = producer.with_flaws(rng, batch, flaws, function == "receive");
            let level = if flaws > 0 && rng.u8(..6) == 0 {
                "REPEATABLE READ"
            } else {
                "READ COMMITTED"
            };
            if self.compare(&call, &batch, level) {
                self.set_based
                    .insert(format!("{function} {} {kind}", call.consumer));
            }
            for _ in 0..rng.usize(..=flaws) {
                self.disturb(rng, producer);
            }
        }
        if lap >= 3 && rng.bool() {
            self.compare_long_run(rng, producer, usual);
        }
        let problems = self.rows("SELECT inbox_check()");
        assert_eq!(problems, Ok(vec![]), "{}", self.log.join(";\n"));
    }

    /// Many messages of one context, after one that was skipped, is a dead letter or was postponed.
    fn compare_long_run(&mut self, rng: &mut Rng, producer: &mut Producer, function: &'static str) {
        let call = |function| Call {
            function,
            consumer: producer.consumer.name,
            has_text: false,
        };
        let (take, call) = (call("take"), call(function));
        let mut run = producer.new_context(rng, LONG);
        let past = rng.u8(..5);
        if past > 0 {
            let first = run.remove(0);
            let arguments = take.arguments(&first);
            self.logged(match past {
                1 => format!("SELECT inbox_postpone({arguments}, delay => '0')"),
                _ => format!("SELECT inbox_record_failure({arguments}, max_attempts => 1)"),
            })
            .unwrap();
            if past > 3 {
                let id = first.id;
                self.logged(format!(
                    "SELECT inbox_skip(id) FROM sequenced_message WHERE idempotence_id = '{id}'"
                ))
                .unwrap();
            }
        }
        self.compare(&call, &run, "READ COMMITTED");
        let polled = self.poll(producer);
        self.compare(&take, &polled, "READ COMMITTED");
    }

    /// Returns whether the batch was set-based: no function ran once for each message.
    fn compare(&mut self, call: &Call, batch: &[Message], level: &str) -> bool {
        let begin = format!("BEGIN ISOLATION LEVEL {level}");
        self.rows(&begin).unwrap();
        let expected = self.one_by_one(call, batch);
        self.rows("ROLLBACK").unwrap();

        self.logged(begin).unwrap();
        self.log.push(call.batch(batch));
        let before = self.function_calls();
        let results = self.rows(&call.batch(batch));
        let is_set_based = results.is_ok()
            && batch.len() >= LARGE
            && self
                .function_calls()
                .iter()
                .all(|(name, calls)| calls - before.get(name).unwrap_or(&0) < batch.len());
        let actual = results
            .map(|it| self.describe(&it))
            .map_err(|code| vec![code]);
        // A batch works in the order of its locks, so it may name any of its invalid messages.
        let is_same = match (&expected, &actual) {
            (Err(codes), Err(code)) => codes.contains(&code[0]),
            _ => expected == actual,
        };
        assert!(
            is_same,
            "{};\n{}",
            self.log.join(";\n"),
            difference(&expected, &actual)
        );
        if call.function == "take" && actual.is_ok() {
            self.logged("SELECT inbox_done()".to_owned()).unwrap();
        }
        self.logged("COMMIT".to_owned()).unwrap();
        is_set_based
    }

    fn one_by_one(&mut self, call: &Call, batch: &[Message]) -> Outcome {
        let (mut results, mut errors) = (Vec::new(), Vec::new());
        for message in batch {
            match self.rows(&format!("SAVEPOINT s; {}", call.single(message))) {
                Ok(rows) => results.extend(rows),
                Err(code) => {
                    errors.push(code);
                    self.rows("ROLLBACK TO s").unwrap();
                }
            }
        }
        match errors.is_empty() {
            true => Ok(self.describe(&results)),
            false => Err(errors),
        }
    }

    /// The results, and the state of the inbox after them.
    fn describe(&mut self, results: &[String]) -> BTreeSet<String> {
        let query = "SELECT test.outcome($1)";
        let rows = self.client.query(query, &[&results]).unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    fn function_calls(&mut self) -> BTreeMap<u32, usize> {
        let rows = self
            .client
            .query("SELECT funcid, calls FROM pg_stat_xact_user_functions", &[])
            .unwrap();
        rows.iter()
            .map(|row| (row.get(0), row.get::<_, i64>(1) as usize))
            .collect()
    }

    fn poll(&mut self, producer: &Producer) -> Vec<Message> {
        let poll = format!(
            "SELECT id FROM inbox_poll('{}', lease => '1 hour')",
            producer.consumer.name
        );
        let ids = self.logged(poll).unwrap();
        ids.iter()
            .filter_map(|id| producer.sent.iter().find(|it| it.id == *id))
            .cloned()
            .collect()
    }

    /// Lets a message fail, or an operator or housekeeping change the state.
    fn disturb(&mut self, rng: &mut Rng, producer: &mut Producer) {
        let consumer = producer.consumer.name;
        let message = match rng.bool() {
            true => producer.clean(rng, 1).remove(0),
            false => rng.choice(&producer.sent).unwrap().clone(),
        };
        let arguments = Call {
            function: "take",
            consumer,
            has_text: false,
        }
        .arguments(&message);
        let Message { kind, id, .. } = &message;
        let instance = message.context.as_ref().map_or("NULL".to_owned(), |it| {
            format!("inbox_sequence('{consumer}', '{it}')")
        });
        let stored = format!(
            "(SELECT id FROM sequenced_message ORDER BY md5(idempotence_id || '{id}') LIMIT 1) AS m"
        );
        let policy = rng
            .choice(["backoff => '0'", "backoff => '1 hour'", "max_attempts => 1"])
            .unwrap();
        let operation = rng
            .choice(["retry", "force", "skip", "fail_message"])
            .unwrap();
        let delay = rng.choice(["0", "1 hour"]).unwrap();
        let sql = match rng.u8(..32) {
            24..28 => format!("inbox_postpone({arguments}, delay => '{delay}')"),
            28..32 => format!("inbox_pause('{consumer}') OR inbox_resume('{consumer}')"),
            0..9 => format!("inbox_record_failure({arguments}, {policy})"),
            9..11 => format!("inbox_fail('{kind}', '{id}', {instance})"),
            11..17 => format!("inbox_{operation}(id) FROM {stored}"),
            17..19 if consumer != "plain" => format!("inbox_close({instance})"),
            19 if consumer != "plain" => format!("inbox_force_all({instance})"),
            17..22 => format!("inbox_next(consumers => '{{{consumer}}}')"),
            _ => return self.age_claims(rng),
        };
        // A flaw may have used the id in another context. Without a context, inbox_fail() also
        // refuses a committed claim, and a type that needs an instance.
        if let Err(code) = self.logged(format!("SELECT {sql}")) {
            let is_plain_fail = sql.starts_with("inbox_fail(") && message.context.is_none();
            // Nor can an arrival context with a failure be closed.
            let is_refused_close = sql.starts_with("inbox_close(") && code == "55006";
            assert!(
                code == "22023"
                    || is_refused_close
                    || is_plain_fail && (code == "55000" || code == "22004"),
                "{code}: {}",
                self.log.join(";\n")
            );
        }
    }

    /// Seals the claims, and then packs them or lets them expire.
    fn age_claims(&mut self, rng: &mut Rng) {
        let packs = rng.bool();
        for _ in 0..rng.usize(1..=6) {
            self.logged(format!("SELECT test.prepare_housekeeping({packs})"))
                .unwrap();
            self.logged("SELECT inbox_housekeeping()".to_owned())
                .unwrap();
        }
    }

    /// Runs a statement that belongs in the report of a failure.
    fn logged(&mut self, sql: String) -> Result<Vec<String>, String> {
        let rows = self.rows(&sql);
        self.log.push(sql);
        rows
    }

    /// Returns the first column, or the SQLSTATE.
    fn rows(&mut self, sql: &str) -> Result<Vec<String>, String> {
        let messages = self
            .client
            .simple_query(sql)
            .map_err(|it| it.code().unwrap().code().to_owned())?;
        let first = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or("NULL").to_owned()),
            _ => None,
        };
        Ok(messages.iter().filter_map(first).collect())
    }
}

fn difference(singles: &Outcome, batch: &Outcome) -> String {
    let only = |one: &Outcome, other: &Outcome| match (one, other) {
        (Ok(one), Ok(other)) => Vec::from_iter(one.difference(other).cloned()).join("\n"),
        (Ok(_), _) => "no error".to_owned(),
        (Err(codes), _) => format!("ERROR {codes:?}"),
    };
    format!(
        "only single calls:\n{}\nonly the batch:\n{}",
        only(singles, batch),
        only(batch, singles)
    )
}

mod repeats {
    use super::*;

    #[test]
    fn batches_of_the_extension_equal_single_calls() {
        let mut inbox = compare("CREATE EXTENSION sequential_inbox");
        // The single calls must have run the compiled take, too.
        inbox.rows("SELECT pg_stat_force_next_flush()").unwrap();
        let compiled = inbox.rows(
            "SELECT sum(CASE funcname WHEN 'inbox_take' THEN calls ELSE -calls END) > 100
             FROM pg_stat_user_functions WHERE funcname IN ('inbox_take', '_inbox_take_message')",
        );
        assert_eq!(compiled.unwrap(), ["t"]);
    }
}
