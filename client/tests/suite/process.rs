//! `Key::process`, with what real handlers do. The first tests run with each driver, and each kind of key.

mod with_sqlx;

use std::{assert_matches, thread, time::Duration};

use inbox_test_support::{cluster, releases::INBOX_SQL};
use sequential_inbox_client::{
    Error, HandlerError, InstanceNumber, Message, Permanent, Postpone,
    inbox::{Handled, Key},
};
use sqlx::{Connection, PgConnection};
use throwaway_proxy::Cut;
use tokio::runtime::Handle;
use tokio_postgres::NoTls;

use crate::{
    setting::{Inbox, connect},
    slow::commit::cutting,
};

const WRITE: Step = Sql("INSERT INTO ledger VALUES ('work')");
const DIVIDE: &str = "SELECT 1 / 0";

/// One step of the work.
#[derive(Clone, Copy)]
enum Step {
    Sql(&'static str),
    /// Ignores the statement's error.
    Swallow(&'static str),
    /// Runs the statement in a nested transaction, which it drops if the statement fails.
    Nested(&'static str),
    Fail(fn() -> HandlerError),
}
use Step::{Fail, Nested, Sql, Swallow};

#[derive(Debug, Clone, Copy)]
enum Driver {
    Sqlx,
    TokioPostgres,
    Deadpool,
    Blocking,
}

async fn sqlx_work(db: &mut PgConnection, steps: &[Step]) -> Result<(), HandlerError> {
    for &step in steps {
        match step {
            Sql(sql) => _ = sqlx::raw_sql(sql).execute(&mut *db).await?,
            Swallow(sql) => _ = sqlx::raw_sql(sql).execute(&mut *db).await,
            Nested(sql) => {
                let mut nested = db.begin().await?;
                if sqlx::raw_sql(sql).execute(&mut *nested).await.is_ok() {
                    nested.commit().await?;
                }
            }
            Fail(error) => return Err(error()),
        }
    }
    Ok(())
}

async fn tokio_work(
    db: &mut tokio_postgres::Transaction<'_>,
    steps: &[Step],
) -> Result<(), HandlerError> {
    for &step in steps {
        match step {
            Sql(sql) => db.batch_execute(sql).await?,
            Swallow(sql) => _ = db.batch_execute(sql).await,
            Nested(sql) => {
                let nested = db.transaction().await?;
                if nested.batch_execute(sql).await.is_ok() {
                    nested.commit().await?;
                }
            }
            Fail(error) => return Err(error()),
        }
    }
    Ok(())
}

fn blocking_work(db: &mut postgres::Transaction<'_>, steps: &[Step]) -> Result<(), HandlerError> {
    for &step in steps {
        match step {
            Sql(sql) => db.batch_execute(sql)?,
            Swallow(sql) => _ = db.batch_execute(sql),
            Nested(sql) => {
                let mut nested = db.transaction()?;
                if nested.batch_execute(sql).is_ok() {
                    nested.commit()?;
                }
            }
            Fail(error) => return Err(error()),
        }
    }
    Ok(())
}

fn message() -> Message<'static> {
    Message::new("placed", "evt-1", b"\0content")
}

fn url(database: &Inbox) -> String {
    cluster().url_of(database.database().name())
}

/// A message's deliveries with one driver and one key.
struct Case<'d> {
    database: &'d Inbox,
    driver: Driver,
    key: Key<'static>,
    runtime: Handle,
}

impl Case<'_> {
    fn deliver(&self, steps: &[Step]) -> Result<Handled, Error> {
        self.deliver_to(url(self.database), steps.to_vec())
    }

    /// The async drivers run in a task, which needs a future that is `Send`.
    fn deliver_to(&self, url: String, steps: Vec<Step>) -> Result<Handled, Error> {
        let key = self.key;
        let task = match self.driver {
            Driver::Blocking => self.runtime.spawn_blocking(move || {
                let mut client = postgres::Client::connect(&url, NoTls).unwrap();
                key.process_sync(client.transaction().unwrap(), &message(), |db| {
                    blocking_work(db, &steps)
                })
            }),
            Driver::Sqlx => self.runtime.spawn(async move {
                let mut connection = PgConnection::connect(&url).await.unwrap();
                let tx = connection.begin().await.unwrap();
                key.process(tx, &message(), async |db| sqlx_work(db, &steps).await)
                    .await
            }),
            Driver::TokioPostgres => self.runtime.spawn(async move {
                let mut client = connect(&url).await;
                let tx = client.transaction().await.unwrap();
                key.process(tx, &message(), async |db| tokio_work(db, &steps).await)
                    .await
            }),
            Driver::Deadpool => self.runtime.spawn(async move {
                let manager = deadpool_postgres::Manager::new(url.parse().unwrap(), NoTls);
                let pool = deadpool_postgres::Pool::builder(manager).build().unwrap();
                let mut client = pool.get().await.unwrap();
                let tx = client.transaction().await.unwrap();
                key.process(tx, &message(), async |db| tokio_work(db, &steps).await)
                    .await
            }),
        };
        self.runtime.block_on(task).unwrap()
    }

    /// Checks that the work ends as a dead letter with this text and the payload, and without an effect.
    #[track_caller]
    fn expect_dead_letter(&self, steps: &[Step], text: &str) {
        let result = self.deliver(steps);
        assert_matches!(result, Ok(Handled::Failed(_)));
        let stored = self.database.dead_letters();
        assert!(stored.len() == 1 && stored[0].contains(text), "{stored:?}");
        assert_eq!(
            self.database
                .value::<Vec<u8>>("SELECT payload FROM sequenced_message"),
            *message().payload
        );
        assert_eq!(self.database.count("ledger"), 0);
    }

    /// Checks that the call has failed, and has left nothing.
    #[track_caller]
    fn expect_error(&self, result: Result<Handled, Error>) -> Error {
        let error = result.unwrap_err();
        assert_eq!(
            ["ledger", "inbox_messages"].map(|it| self.database.count(it)),
            [0, 0],
            "{error}"
        );
        error
    }

    /// Checks that the next delivery has the message's only effect.
    #[track_caller]
    fn expect_one_effect(&self) {
        let results = [self.deliver(&[WRITE]), self.deliver(&[WRITE])];
        assert_matches!(results, [Ok(Handled::Processed), Ok(Handled::Duplicate)]);
        assert_eq!(
            ["ledger", "inbox_messages"].map(|it| self.database.count(it)),
            [1, 0]
        );
    }
}

fn with_each_driver(setup: &str, test: impl Fn(&Case<'_>)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let database = &Inbox::new();
    database.execute(setup);
    for driver in [
        Driver::Sqlx,
        Driver::TokioPostgres,
        Driver::Deadpool,
        Driver::Blocking,
    ] {
        for has_instance in [false, true] {
            database.execute("SELECT inbox_reset(); DELETE FROM ledger");
            let instance =
                InstanceNumber(database.value("SELECT inbox_sequence('orders', 'order-1')"));
            let key = match has_instance {
                true => Key::in_sequence("placed", "evt-1", instance),
                false => Key::new("billing", "evt-1"),
            };
            println!("{driver:?}, {key:?}");
            test(&Case {
                database,
                driver,
                key,
                runtime: runtime.handle().clone(),
            });
        }
    }
}

#[test]
fn g5_a_failure_is_undone_and_stored_and_the_resend_runs_once() {
    with_each_driver("", |case| {
        case.expect_dead_letter(&[WRITE, Sql(DIVIDE)], "division by zero");
        case.expect_dead_letter(
            &[WRITE, Fail(|| "no \0 address".into())],
            "no \u{fffd} address",
        );
        case.expect_one_effect();
    });
}

#[test]
fn g4_a_swallowed_error_is_a_failure() {
    with_each_driver("", |case| {
        case.expect_dead_letter(&[WRITE, Swallow(DIVIDE)], "has ignored an SQL error");
        case.expect_dead_letter(
            &[WRITE, Swallow(DIVIDE), Nested("SELECT")],
            "has ignored an SQL error",
        );
        case.expect_one_effect();
    });
}

#[test]
fn a_deferred_constraint_is_a_failure_unless_the_work_repairs_it() {
    with_each_driver(
        "ALTER TABLE ledger ADD UNIQUE (entry) INITIALLY DEFERRED",
        |case| {
            case.expect_dead_letter(&[WRITE, WRITE], "duplicate key");
            let result = case.deliver(&[WRITE, WRITE, Sql("DELETE FROM ledger"), WRITE]);
            assert_matches!(result, Ok(Handled::Processed));
        },
    );
}

#[test]
fn the_check_leaves_each_constraint_in_its_mode_for_the_next_message() {
    let database = Inbox::new();
    database.execute(
        "CREATE TABLE head (id text PRIMARY KEY DEFERRABLE INITIALLY IMMEDIATE);
         ALTER TABLE ledger ADD UNIQUE (entry) INITIALLY DEFERRED",
    );
    let work = [
        WRITE,
        WRITE,
        Sql("DELETE FROM ledger"),
        Nested("INSERT INTO head VALUES ('twice'), ('twice')"),
    ];
    let mut client = database.database().observer();
    let mut outer = client.transaction().unwrap();
    for id in ["first", "second"] {
        let nested = outer.transaction().unwrap();
        let result =
            Key::new("billing", id).process_sync(nested, &message(), |db| blocking_work(db, &work));
        assert_matches!(result, Ok(Handled::Processed), "{id}");
    }
    outer.commit().unwrap();
}

#[test]
fn g5_a_failed_tombstone_can_be_retried_but_no_failure_without_content() {
    let database = Inbox::new();
    let mut client = database.database().observer();
    let tombstone = Message::tombstone("deleted", "gone");
    Key::new("billing", "gone")
        .process_sync(client.transaction().unwrap(), &tombstone, |_| {
            Err("busy".into())
        })
        .unwrap();
    let mut transaction = client.transaction().unwrap();
    let bare = Key::new("billing", "bare").fail("busy");
    assert!(bare.run_sync(&mut transaction).unwrap());
    transaction.commit().unwrap();
    let retried = "SELECT array_agg(idempotence_id) FROM inbox_messages WHERE inbox_retry(id)";
    assert_eq!(database.value::<Vec<String>>(retried), ["gone"]);
}

#[test]
fn the_work_can_nest_transactions_and_change_its_settings() {
    with_each_driver("", |case| {
        let [kept, undone] = [
            Nested("INSERT INTO ledger VALUES ('kept')"),
            Nested("INSERT INTO ledger VALUES ('undone'); SELECT 1 / 0"),
        ];
        let hide = Sql("SET LOCAL search_path = ''; SET LOCAL ROLE pg_monitor");
        case.expect_dead_letter(&[kept, hide, Sql(DIVIDE)], "division by zero");
        case.deliver(&[undone, kept, WRITE, hide]).unwrap();
        assert_eq!(case.database.ledger(), ["kept", "work"]);
    });
}

/// The rival has waited first and has the longer `deadlock_timeout`, so the work is the victim.
#[test]
fn g10_a_deadlock_is_an_error_and_no_dead_letter() {
    with_each_driver("", |case| {
        let mut rival = case.database.database().observer();
        let mut gate = case.database.database().observer();
        rival
            .batch_execute("SET deadlock_timeout = '1h'; SELECT pg_advisory_lock(1)")
            .unwrap();
        gate.batch_execute("SELECT pg_advisory_lock(3)").unwrap();
        let lock = "SET LOCAL deadlock_timeout = '10ms';
            SELECT pg_advisory_xact_lock(2); SELECT pg_advisory_xact_lock(3); SELECT pg_advisory_xact_lock(1)";
        let waiting =
            "pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
        let result = thread::scope(|scope| {
            let delivery = scope.spawn(|| case.deliver(&[WRITE, Sql(lock)]));
            case.database.wait_for(1, waiting);
            scope.spawn(|| {
                rival
                    .batch_execute("SELECT pg_advisory_lock(2); SELECT pg_advisory_unlock_all()")
                    .unwrap()
            });
            case.database.wait_for(2, waiting);
            gate.batch_execute("SELECT pg_advisory_unlock(3)").unwrap();
            delivery.join().unwrap()
        });
        assert!(case.expect_error(result).is_conflict());
        case.expect_one_effect();
    });
}

#[test]
fn other_conflicts_and_outages_are_errors_also_in_a_deferred_trigger() {
    let setup = "
        CREATE TABLE doomed (code text);
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE USING ERRCODE = NEW.code; END';
        CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON doomed INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse()";
    with_each_driver(setup, |case| {
        for (sql, sqlstate) in [
            ("DO 'BEGIN RAISE serialization_failure; END'", "40001"),
            ("DO 'BEGIN RAISE lock_not_available; END'", "55P03"),
            ("DO 'BEGIN RAISE disk_full; END'", "53100"),
            (
                "SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(600)",
                "57014",
            ),
            ("SET TRANSACTION READ ONLY; DELETE FROM ledger", "25006"),
            ("INSERT INTO doomed VALUES ('40P01')", "40P01"),
        ] {
            let error = case.expect_error(case.deliver(&[WRITE, Sql(sql)]));
            assert_eq!(error.sqlstate(), Some(sqlstate));
        }
        case.expect_error(case.deliver(&[WRITE, Fail(|| Postpone::new(Duration::ZERO).into())]));
        case.expect_dead_letter(&[WRITE, Fail(|| Permanent::new("no sku").into())], "no sku");
        case.expect_one_effect();
    });
}

#[test]
fn g3_a_lost_connection_is_an_error_also_if_the_work_ignores_it() {
    const TERMINATE: &str = "SELECT pg_terminate_backend(pg_backend_pid())";
    with_each_driver("", |case| {
        for steps in [
            [WRITE, Sql(TERMINATE)].as_slice(),
            &[WRITE, Swallow(TERMINATE)],
            &[WRITE, Swallow(TERMINATE), Fail(|| "no".into())],
        ] {
            case.expect_error(case.deliver(steps));
        }
        case.expect_one_effect();
    });
}

#[test]
fn g1_after_a_lost_commit_the_next_claim_decides() {
    with_each_driver("", |case| {
        for (cut, effects) in [(Cut::Before, 0), (Cut::After, 1)] {
            let (url, _proxy) = cutting(case.database, cut);
            let result = case.deliver_to(url, vec![WRITE]);
            assert_matches!(result, Err(Error::CommitUnknown(_)));
            assert_eq!(case.database.count("ledger"), effects);
        }
        assert_matches!(case.deliver(&[WRITE]), Ok(Handled::Duplicate));
    });
}

#[test]
fn work_that_ends_the_transaction_is_an_error_that_says_so() {
    with_each_driver("", |case| {
        for sql in ["ROLLBACK", "ROLLBACK; BEGIN"] {
            let error = case.expect_error(case.deliver(&[WRITE, Sql(sql)]));
            assert!(
                error.to_string().contains("has ended the transaction"),
                "{error}"
            );
        }
        case.expect_one_effect();
    });
}

/// The claim has its names in the statement's text, and the failure has them as parameters.
#[test]
fn quotes_and_escapes_in_a_key_stay_text() {
    with_each_driver("", |case| {
        let case = Case {
            key: Key::new("bill'ing", "'); SELECT $1 \\ \u{e9}@.x"),
            runtime: case.runtime.clone(),
            ..*case
        };
        case.expect_dead_letter(&[Sql(DIVIDE)], "division by zero");
        case.expect_one_effect();
    });
}

#[test]
fn a_text_that_the_database_cannot_encode_is_escaped() {
    let create = "CREATE DATABASE latin1 ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0";
    Inbox::empty().execute(create);
    let mut client = postgres::Client::connect(&cluster().dsn_of("latin1"), NoTls).unwrap();
    client.batch_execute(INBOX_SQL).unwrap();
    let key = Key::new("billing", "evt-1");
    key.process_sync(client.transaction().unwrap(), &message(), |_| {
        Err("5 €".into())
    })
    .unwrap();
    let row = client
        .query_one("SELECT last_error FROM sequenced_message", &[])
        .unwrap();
    assert_eq!(row.get::<_, &str>(0), r"5 \u{20ac}");
}

/// The console shows that headline. These drivers never put a parameter into an error, so a literal stands for it.
#[test]
fn the_headline_of_an_error_has_no_value_of_the_statement() {
    let setup = concat!(
        include_str!("../../../tests/conformance/failing.sql"),
        "ALTER TABLE ledger ADD CHECK (is_acceptable(entry))"
    );
    with_each_driver(setup, |case| {
        let rows: Vec<String> = case.database.value(
            "SELECT array_agg(id || '|' || coalesce(statement, format('INSERT INTO ledger VALUES (%L)', value)))
             FROM failing",
        );
        for row in rows {
            let (id, statement) = row.leak().split_once('|').unwrap();
            let key = Key::new("billing", id);
            Case {
                key,
                runtime: case.runtime.clone(),
                ..*case
            }
            .deliver(&[Sql(statement)])
            .unwrap();
        }
        assert_eq!(
            case.database
                .value::<String>("SELECT wrong_headlines('public')"),
            ""
        );
    });
}
