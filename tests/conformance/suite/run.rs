//! One example on one database. The suite is its broker, its supervisor and its clock.

use std::{mem, thread, time::Instant};

use inbox_test_support::Database;
use postgres::{Client, types::FromSqlOwned};

use crate::{
    driver::{Driver, Example},
    message::{CONSUMERS, Message},
    nats::Nats,
    process::{PATIENCE, PAUSE, is_within_grace},
    server::Edition,
};

/// The default `max_attempts`, which the examples keep.
pub const MAX_ATTEMPTS: i32 = 10;

pub struct Run {
    pub example: Example,
    pub driver: Driver,
    observer: Client,
    pub database: Database,
    /// How often the example has returned an error or died. A case that expects it resets this.
    pub interruptions: u32,
    nats: Option<Nats>,
}

/// Installs or starts what the example needs beside the inbox.
fn equip(example: Example, database: &Database) -> Option<Nats> {
    if example == Example::Sql {
        database.execute(include_str!("../../../examples/sql/consumer.sql"));
        database.execute(include_str!("../drivers/driver.sql"));
    }
    let nats = (example == Example::Nats).then(Nats::start)?;
    CONSUMERS.iter().for_each(|name| nats.create_stream(name));
    Some(nats)
}

fn ids(messages: &[Message]) -> Vec<&str> {
    let ids = messages.iter().map(|it| it.id.as_deref());
    ids.map(|id| id.unwrap_or("NULL")).collect()
}

impl Run {
    /// The example connects to `port`, which leads to the suite's server.
    pub fn new(example: Example, edition: Edition, port: u16) -> Self {
        Self::on(edition.database(), example, port)
    }

    pub fn on(database: Database, example: Example, port: u16) -> Self {
        Self::with(database, example, ("PGPORT", &port.to_string()))
    }

    /// Starts the example with this environment variable.
    pub fn with(database: Database, example: Example, variable: (&str, &str)) -> Self {
        Self::with_all(database, example, &[variable])
    }

    pub fn with_all(database: Database, example: Example, variables: &[(&str, &str)]) -> Self {
        let mut command = example.command(&database);
        command.envs(variables.iter().copied());
        let nats = equip(example, &database);
        command.envs(nats.iter().map(|it| ("NATS_URL", it.url())));
        Self {
            example,
            driver: Driver::start(example, command),
            observer: database.observer(),
            database,
            interruptions: 0,
            nats,
        }
    }

    /// Continues with a new process on this database.
    pub fn start_over(&mut self, database: Database) {
        self.nats = equip(self.example, &database);
        let mut variables = vec![("PGDATABASE", database.name().to_owned())];
        variables.extend(self.nats.iter().map(|it| ("NATS_URL", it.url())));
        self.driver.restart(&variables);
        self.observer = database.observer();
        self.interruptions = 0;
        self.database = database;
    }

    /// Replaces the suite's own session, after a restart of the server.
    pub fn reconnect(&mut self) {
        self.observer = self.database.observer();
    }

    pub fn value<T: FromSqlOwned>(&mut self, query: &str) -> T {
        let rows = self.observer.query(query, &[]).expect(query);
        assert!(
            rows.len() == 1,
            "the suite has expected one row, and found {}: {query}\n{}",
            rows.len(),
            self.stored()
        );
        rows[0].get(0)
    }

    /// Returns whether an SQL condition is true.
    pub fn holds(&mut self, condition: &str) -> bool {
        self.value(&format!("SELECT ({condition}) IS TRUE"))
    }

    /// Checks an SQL condition. `rule` says in words what it demands.
    #[track_caller]
    pub fn demand(&mut self, rule: &str, condition: &str) {
        assert!(self.holds(condition), "{rule}\n{}", self.stored());
    }

    /// Describes the stored messages, for a failure's report.
    fn stored(&mut self) -> String {
        let sql = "SELECT format(E'\\n  %s: %s, %s attempts', left(idempotence_id, 50), status, attempts)
                       || CASE status WHEN 'retry' THEN ', due in ' || next_attempt_at - now() ELSE '' END
                       || CASE WHEN leased_until IS NULL THEN '' ELSE ', leased' END
                       || coalesce(', last error: ' || left(split_part(last_error, E'\\n', 1), 200), '')
                   FROM inbox.inbox_messages ORDER BY id LIMIT 10";
        match self.observer.query(sql, &[]) {
            Ok(rows) if rows.is_empty() => "The inbox has no stored message.".into(),
            Ok(rows) => rows
                .iter()
                .fold("The inbox has:".into(), |text, row| text + row.get(0)),
            // Some cases have the inbox in another schema.
            Err(_) => String::new(),
        }
    }

    /// Waits until `look` returns true. `what` completes "waited for".
    #[track_caller]
    pub fn wait_for(&mut self, what: &str, look: impl FnMut(&mut Self) -> bool) {
        self.wait_while_possible(what, look, |_| true);
    }

    /// Does the same, but gives up sooner if it is no longer possible, as it does if the driver has ended.
    #[track_caller]
    pub fn wait_while_possible(
        &mut self,
        what: &str,
        mut look: impl FnMut(&mut Self) -> bool,
        mut is_possible: impl FnMut(&mut Self) -> bool,
    ) {
        let start = Instant::now();
        let mut last_hope = start;
        while !look(self) {
            let is_running = self.driver.process.is_running();
            if is_running && is_possible(self) {
                last_hope = Instant::now();
            }
            assert!(
                start.elapsed() < PATIENCE && is_within_grace(last_hope),
                "waited {} seconds for {what}\n{}{}",
                start.elapsed().as_secs(),
                if is_running {
                    ""
                } else {
                    "The driver has ended. "
                },
                self.stored()
            );
            // A long wait should not take the processor from the cases beside it.
            thread::sleep((start.elapsed() / 20).clamp(PAUSE, PAUSE * 10));
        }
    }

    pub fn expect_nothing_left(&mut self) {
        self.expect_interruptions(0);
        let is_empty = "NOT EXISTS (SELECT FROM inbox.inbox_messages)";
        self.demand("no message may be left over", is_empty);
    }

    /// Checks and resets `interruptions`.
    #[track_caller]
    pub fn expect_interruptions(&mut self, expected: u32) {
        let found = mem::take(&mut self.interruptions);
        assert!(
            found == expected,
            "the driver has answered `error` or died {found} times instead of {expected}"
        );
    }

    pub fn execute(&mut self, sql: &str) {
        self.observer.batch_execute(sql).expect(sql);
    }

    /// Plans a fault of handler.sql for the next calls of this message's handler.
    pub fn plan(&mut self, message: &Message, fault: &str, times: i32) {
        self.execute("DELETE FROM fault; SELECT setval('calls', 0)");
        self.add_fault(message, fault, times);
    }

    /// Plans one for all its calls, and keeps those of other messages.
    pub fn plan_always(&mut self, message: &Message, fault: &str) {
        self.add_fault(message, fault, i32::MAX);
    }

    pub fn add_fault(&mut self, message: &Message, fault: &str, times: i32) {
        let sql = "WITH earlier AS (DELETE FROM fault WHERE (consumer, id) = ($1, $2))
                   INSERT INTO fault VALUES ($1, $2, $3, $4)";
        self.observer
            .execute(sql, &[&message.consumer, &message.id, &fault, &times])
            .unwrap();
    }

    /// Makes each transaction with an effect take this long.
    pub fn slow_down_transactions(&mut self, seconds: f64) {
        self.execute(&format!(
            "DELETE FROM slowness; INSERT INTO slowness VALUES ({seconds})"
        ));
    }

    /// Returns how often the handler was called for the message with the planned fault.
    pub fn calls(&mut self) -> i32 {
        self.value("SELECT last_value::integer FROM calls")
    }

    #[track_caller]
    pub fn expect_calls(&mut self, expected: i32) {
        let found = self.calls();
        assert!(
            found == expected,
            "the handler was called {found} times for the message with the fault, instead of {expected}"
        );
    }

    /// Stores a message without the example.
    pub fn put(&mut self, message: &Message) {
        assert!(self.call::<bool>("inbox_put", message));
    }

    /// Checks that the inbox knows the message by exactly its id.
    pub fn expect_duplicate(&mut self, message: &Message) {
        let is_new: bool = self.call("inbox_put", message);
        assert!(!is_new, "the client has changed the id of {message:?}");
    }

    /// Stores a message that the next counted failure turns into a dead letter.
    pub fn store_with_one_attempt_left(&mut self, message: &Message) {
        for _ in 1..MAX_ATTEMPTS {
            assert_eq!(
                self.call::<String>("inbox_record_failure", message),
                "retry"
            );
            self.skip_backoff();
        }
    }

    fn call<T: FromSqlOwned>(&mut self, function: &str, it: &Message) -> T {
        let sql =
            format!("SELECT inbox.{function}($1, $2, $3, $4, type => $5, \"position\" => $6)");
        let row = self.observer.query_one(
            &sql,
            &[
                &it.consumer,
                &it.id,
                &it.context,
                &it.payload,
                &it.kind,
                &it.position,
            ],
        );
        row.unwrap().get(0)
    }

    /// Makes retries due. It leaves leases and running handlers alone.
    pub fn skip_backoff(&mut self) {
        self.execute(
            "UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE id IN (
                 SELECT id FROM inbox.sequenced_message
                 WHERE next_attempt_at > now() AND (leased_until > now()) IS NOT TRUE FOR UPDATE SKIP LOCKED)",
        );
    }

    pub fn expire_leases(&mut self) {
        self.execute(
            "UPDATE inbox.sequenced_message SET leased_until = now() WHERE leased_until > now()",
        );
    }

    /// Repeats a command until it succeeds. Leases expire only after an interruption.
    pub fn insist(&mut self, command: &str, message: &Message) {
        loop {
            let answer = self.driver.ask(command, message);
            if answer.as_ref().is_some_and(|it| it.starts_with("ok")) {
                return;
            }
            println!("  {command}: {answer:?}");
            self.interruptions += 1;
            assert!(
                self.interruptions < 10,
                "`{command}` of {message:?} fails again and again, and would block its partition: {}",
                answer.as_deref().unwrap_or("the driver has died")
            );
            self.expire_leases();
        }
    }

    /// Sends a command once, and returns the answer.
    #[track_caller]
    pub fn answer(&mut self, command: &str, message: &Message) -> String {
        let Some(answer) = self.driver.ask(command, message) else {
            panic!("the driver has died during `{command}` of {message:?}");
        };
        answer
    }

    /// Sends a command once, and returns the outcome of `process`.
    #[track_caller]
    pub fn outcome(&mut self, command: &str, message: &Message) -> String {
        let answer = self.answer(command, message);
        let Some(outcome) = answer.strip_prefix("ok ") else {
            panic!("`{command}` of {message:?} was answered with `{answer}` instead of an outcome");
        };
        outcome.to_owned()
    }

    #[track_caller]
    pub fn expect_outcome(&mut self, command: &str, message: &Message, expected: &str) {
        let outcome = self.outcome(command, message);
        assert!(
            outcome == expected,
            "`{command}` of {message:?} has the outcome {outcome} instead of {expected}"
        );
    }

    /// As at a restart of the server.
    pub fn kill_connections(&mut self) {
        self.execute(
            "SELECT pg_terminate_backend(pid, 120000) FROM pg_stat_activity
             WHERE datname = current_database() AND usename = 'service'",
        );
    }

    /// Delivers each message until it is acknowledged.
    pub fn deliver(&mut self, messages: &[Message]) {
        match &self.nats {
            Some(nats) => {
                messages
                    .iter()
                    .for_each(|it| nats.publish(&it.consumer, it));
                self.insist("deliver", &messages[0]);
            }
            None => messages.iter().for_each(|it| self.insist("deliver", it)),
        }
    }

    /// Passes them to `process_batch` once, and returns the outcomes.
    #[track_caller]
    pub fn deliver_batch(&mut self, messages: &[Message]) -> Vec<String> {
        messages.iter().for_each(|it| self.insist("queue", it));
        self.deliver_queue(&messages[0])
    }

    /// Does the same with what the driver has queued. The message only names the consumer.
    #[track_caller]
    pub fn deliver_queue(&mut self, message: &Message) -> Vec<String> {
        let outcomes = self.outcome("deliver_batch", message);
        outcomes.split(' ').map(str::to_owned).collect()
    }

    /// Lets the example poll until the consumer has nothing to process or retry.
    pub fn settle(&mut self, consumer: &str) {
        let request = Message {
            consumer: consumer.into(),
            ..Message::default()
        };
        let is_settled = format!(
            "SELECT count(*) = 0 FROM inbox.inbox_messages
             WHERE name = '{consumer}' AND status NOT IN ('waiting', 'dead')"
        );
        self.wait_for("`drain` to process the stored messages", |run| {
            run.skip_backoff();
            run.insist("drain", &request);
            run.value(&is_settled)
        });
    }

    /// Settles, and checks all effects since the last check: a sequence must also keep their order.
    #[track_caller]
    pub fn expect(&mut self, consumer: &str, expected: &[Message]) {
        self.settle(consumer);
        self.expect_effects(expected);
    }

    #[track_caller]
    pub fn expect_effects(&mut self, expected: &[Message]) {
        let (mut effects, mut expected) = (self.take_effects(), expected.to_vec());
        for list in [&mut effects, &mut expected] {
            list.sort_by_key(|it| it.context.clone().or(it.id.clone()));
        }
        assert!(
            ids(&effects) == ids(&expected),
            "each message must have one committed effect, in the order of its context\n\
             expected: {:?}\ncommitted: {:?}\n{}",
            ids(&expected),
            ids(&effects),
            self.stored()
        );
        for (seen, sent) in effects.iter().zip(&expected) {
            assert!(
                seen == sent,
                "the handler has seen a different message\nexpected: {sent:?}\nseen: {seen:?}"
            );
        }
    }

    fn take_effects(&mut self) -> Vec<Message> {
        let sql = "WITH taken AS (DELETE FROM effect RETURNING *) SELECT *, headers::text AS json FROM taken ORDER BY entry";
        let rows = self.observer.query(sql, &[]).unwrap();
        let effects = rows.iter().map(|row| Message {
            consumer: row.get("consumer"),
            id: row.get("id"),
            context: row.get("context"),
            payload: row.get("payload"),
            kind: row.get("type"),
            position: row.get("position"),
            headers: row.get("json"),
            key: row.get("key"),
        });
        effects.collect()
    }

    /// Checks that this message is the only dead letter, with its payload and this reason. Then
    /// calls an operator's function for it.
    #[track_caller]
    pub fn resolve_dead_letter(&mut self, message: &Message, reason: &str, function: &str) {
        let sql = "SELECT id, m.payload, d.last_error
                   FROM inbox.inbox_dead_letters d JOIN inbox.sequenced_message m USING (id)";
        let rows = self.observer.query(sql, &[]).unwrap();
        assert!(
            rows.len() == 1,
            "{message:?} should be the only dead letter. {}",
            self.stored()
        );
        let (id, payload, error): (i64, Option<Vec<u8>>, &str) =
            (rows[0].get(0), rows[0].get(1), rows[0].get(2));
        assert!(
            payload == message.payload,
            "the dead letter of {message:?} has the payload {:?}",
            payload.map(|it| it.escape_ascii().to_string())
        );
        assert!(
            error.contains(reason),
            "the dead letter's error lacks {reason:?}: {error:?}"
        );
        assert!(self.value::<bool>(&format!("SELECT inbox.{function}({id})")));
    }
}
