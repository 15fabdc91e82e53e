//! Consumers that work while their servers go away. Each message comes twice, and not in order. Half of them belong to
//! sequences that are ordered by position. Afterwards everything is delivered again, and each effect must be there once and
//! in order.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    thread,
};

use inbox_test_support::{Database, inbox::Session, wait_for};
use postgres::{Client, NoTls};

const CONSUMERS: usize = 4;

/// Handles a delivery in one transaction. Of each 60 deliveries, 30 are new: 10 plain messages, and 5 of each of 4 contexts.
const SET_UP: &str = r#"
    CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, message text, context text, place bigint,
        at timestamptz DEFAULT clock_timestamp());
    CREATE FUNCTION deliver(delivery bigint) RETURNS void LANGUAGE plpgsql AS $$
    DECLARE
        message  bigint := delivery * 7 % 30;
        id       text := delivery / 60 || '-' || message;
        context  text := delivery / 60 || '-' || message / 5;
        received record;
        released record;
    BEGIN
        IF message < 10 THEN
            INSERT INTO effect (message) SELECT id WHERE inbox_claim('billing', id);
            RETURN;
        END IF;
        received := inbox_receive('step', id, context, "position" => message % 5 + 1);
        IF received.decision = 'process' THEN
            INSERT INTO effect (message, context, place) VALUES (id, context, message % 5 + 1);
        END IF;
        LOOP
            SELECT * INTO released FROM inbox_next(received.sequence_instance_id);
            EXIT WHEN NOT FOUND;
            INSERT INTO effect (message, context, place) VALUES (released.idempotence_id, context, released.position);
        END LOOP;
    END $$;
    CREATE VIEW problem AS
        SELECT 'twice: ' || message AS problem FROM effect GROUP BY message HAVING count(*) > 1
        UNION ALL SELECT 'not in order: ' || message
            FROM (SELECT message, place, row_number() OVER (PARTITION BY context ORDER BY at, number) AS n FROM effect) AS e WHERE place <> n
        UNION ALL SELECT 'claim or effect is missing: ' || coalesce(e.message, c.id2) FROM effect e
            FULL JOIN (SELECT id2 FROM inbox_claims WHERE id1 = 'billing' OR id1 = 'step' AND processed_at IS NOT NULL) AS c ON c.id2 = e.message
            WHERE e.message IS NULL OR c.id2 IS NULL"#;

/// Declares the sequence of the messages.
const DECLARE: &str =
    r#"SELECT inbox_declare_sequence('steps', '1 day', '[{"type": "step"}]', 'position')"#;

#[derive(Default)]
pub struct Load {
    next: AtomicI64,
    acknowledged: Mutex<Vec<i64>>,
    is_over: AtomicBool,
}

impl Load {
    pub fn set_up(session: &mut Session) {
        session.run(SET_UP);
        session.run(DECLARE);
    }

    /// Runs the consumers until `meanwhile` ends. If a delivery fails, its consumer repeats it on the next server.
    pub fn run(&self, servers: &[Database], meanwhile: impl FnOnce()) {
        thread::scope(|scope| {
            for consumer in 0..CONSUMERS {
                scope.spawn(move || {
                    let next = || self.next.fetch_add(1, Ordering::Relaxed);
                    let is_over = || self.is_over.load(Ordering::Relaxed);
                    let mut delivery = next();
                    let mut servers = servers.iter().cycle().skip(consumer);
                    while !is_over() {
                        let server = servers.next().unwrap();
                        let Ok(mut client) = Client::connect(server.dsn(), NoTls) else {
                            continue;
                        };
                        while !is_over()
                            && client.execute("SELECT deliver($1)", &[&delivery]).is_ok()
                        {
                            self.acknowledged.lock().unwrap().push(delivery);
                            delivery = next();
                        }
                    }
                });
            }
            // Ends the consumers if `meanwhile` panics.
            let _guard = EndOnDrop(&self.is_over);
            meanwhile();
        });
        self.is_over.store(false, Ordering::Relaxed);
    }

    /// Waits until this many more deliveries are acknowledged.
    pub fn wait_for(&self, more: usize) {
        let count = || self.acknowledged.lock().unwrap().len();
        let enough = count() + more;
        wait_for("the consumers", || (count() >= enough).then_some(()));
    }

    /// Checks that what the server has is complete, and that nothing acknowledged is lost. Then delivers everything again.
    /// Returns the number of effects.
    #[track_caller]
    pub fn complete(&self, session: &mut Session) -> i64 {
        let problems = "SELECT coalesce(array_agg(problem), '{}') FROM problem";
        assert_eq!(session.value::<Vec<String>>(problems, &[]), [""; 0]);
        let lost = "SELECT count(*) FROM (SELECT d / 60 || '-' || d * 7 % 30 FROM unnest($1::bigint[]) AS d
                    EXCEPT (SELECT message FROM effect UNION ALL SELECT idempotence_id FROM sequenced_message)) AS l";
        let acknowledged = self.acknowledged.lock().unwrap();
        assert_eq!(session.value::<i64>(lost, &[&*acknowledged]), 0);

        let blocks = self.next.load(Ordering::Relaxed) / 60 + 1;
        session.run(&format!(
            "SELECT deliver(d) FROM generate_series(0, {blocks} * 60 - 1) AS d"
        ));
        assert_eq!(session.value::<Vec<String>>(problems, &[]), [""; 0]);
        let effects = session.value("SELECT count(*) FROM effect", &[]);
        assert_eq!(effects, blocks * 30);
        effects
    }
}

struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
