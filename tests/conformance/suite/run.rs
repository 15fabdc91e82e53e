//! One example on one database. The suite is its broker, its supervisor and its clock.

use inbox_test_support::{Database, wait_for};
use postgres::{Client, types::FromSqlOwned};

use crate::{
    driver::{Driver, Example},
    message::{CONSUMERS, Message},
    nats::Nats,
    server::Edition,
};

/// The default `max_attempts`, which the examples keep.
pub const MAX_ATTEMPTS: i32 = 10;

pub struct Run {
    pub example: Example,
    pub driver: Driver,
    pub database: Database,
    /// How often the example has returned an error or died. A case that expects it resets this.
    pub interruptions: u32,
    observer: Client,
    nats: Option<Nats>,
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
    pub fn with(database: Database, example: Example, (name, value): (&str, &str)) -> Self {
        let mut command = example.command(&database);
        command.env(name, value);
        let nats = (example == Example::Nats).then(Nats::start);
        if let Some(nats) = &nats {
            CONSUMERS.iter().for_each(|name| nats.create_stream(name));
            command.env("NATS_URL", nats.url());
        }
        if example == Example::Sql {
            database.execute(include_str!("../../../examples/sql/consumer.sql"));
            database.execute(include_str!("../drivers/driver.sql"));
        }
        Self {
            example,
            driver: Driver::start(example, command),
            observer: database.observer(),
            database,
            interruptions: 0,
            nats,
        }
    }

    pub fn value<T: FromSqlOwned>(&mut self, query: &str) -> T {
        self.observer.query_one(query, &[]).expect(query).get(0)
    }

    pub fn execute(&mut self, sql: &str) {
        self.observer.batch_execute(sql).expect(sql);
    }

    /// Plans a fault of handler.sql for the next calls of this message's handler.
    pub fn plan(&mut self, message: &Message, fault: &str, times: i32) {
        self.execute("DELETE FROM fault; SELECT setval('calls', 0)");
        let sql = "INSERT INTO fault VALUES ($1, $2, $3, $4)";
        self.observer
            .execute(sql, &[&message.consumer, &message.id, &fault, &times])
            .unwrap();
    }

    /// Returns how often the handler was called for the message with the planned fault.
    pub fn calls(&mut self) -> i32 {
        self.value("SELECT last_value::integer FROM calls")
    }

    /// Stores a message without the example.
    pub fn put(&mut self, message: &Message) {
        assert!(self.call::<bool>("inbox_put", message));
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

    /// Repeats a command until it succeeds. Leases expire only after an interruption.
    pub fn insist(&mut self, command: &str, message: &Message) {
        loop {
            let answer = self.driver.ask(command, message);
            if answer.as_ref().is_some_and(|it| it.starts_with("ok")) {
                return;
            }
            println!("  {command}: {answer:?}");
            self.interruptions += 1;
            assert!(self.interruptions < 10, "{message:?} blocks the consumer");
            self.execute("UPDATE inbox.sequenced_message SET leased_until = now() WHERE leased_until > now()");
        }
    }

    /// Sends a command once, and returns the outcome of `process`.
    #[track_caller]
    pub fn outcome(&mut self, command: &str, message: &Message) -> String {
        let answer = self.driver.ask(command, message).expect("an answer");
        answer.strip_prefix("ok ").expect(&answer).to_owned()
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
        wait_for("the stored messages to be processed", || {
            self.skip_backoff();
            self.insist("drain", &request);
            self.value::<bool>(&is_settled).then_some(())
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
        assert_eq!(effects, expected);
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
        assert_eq!(rows.len(), 1, "dead letters after {message:?}");
        let (id, payload, error): (i64, Option<Vec<u8>>, &str) =
            (rows[0].get(0), rows[0].get(1), rows[0].get(2));
        assert_eq!(payload, message.payload);
        assert!(error.contains(reason), "{error:?} lacks {reason:?}");
        assert!(self.value::<bool>(&format!("SELECT inbox.{function}({id})")));
    }
}
