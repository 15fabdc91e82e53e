//! Serialization failures and deadlocks: the whole transaction runs again.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use sequential_inbox_client::{Consumer, Error, HandlerError, Status};
use tokio::{sync::oneshot, task::block_in_place};

use crate::setting::{Inbox, assert_stream, both, message, stream, write, write_all};

/// Two rows that transactions change at the same time.
fn accounts(inbox: &Inbox) {
    inbox.execute(
        "CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
         INSERT INTO account VALUES (1, 0), (2, 0)",
    );
}

fn set_isolation(inbox: &Inbox, level: &str) {
    let name = inbox.database().name();
    inbox.execute(&format!(
        "ALTER DATABASE {name} SET default_transaction_isolation = '{level}'"
    ));
}

fn raise(sqlstate: &str) -> String {
    format!("DO $$ BEGIN RAISE EXCEPTION 'no' USING ERRCODE = '{sqlstate}'; END $$")
}

#[tokio::test(flavor = "multi_thread")]
async fn g10_a_serialization_failure_runs_the_transaction_again() {
    for consumer in both() {
        let inbox = Inbox::new();
        accounts(&inbox);
        set_isolation(&inbox, "repeatable read");
        let attempts = AtomicU32::new(0);
        let outcome = consumer
            .process(
                &mut inbox.connect().await,
                &message("placed", "evt-1"),
                |tx, message| {
                    Box::pin(async {
                        write(tx, message).await?;
                        if attempts.fetch_add(1, Relaxed) < 2 {
                            // This commits after the handler's snapshot.
                            inbox.execute("UPDATE account SET balance = balance + 1 WHERE id = 1");
                        }
                        let add = "UPDATE account SET balance = balance + 10 WHERE id = 1";
                        tx.execute(add, &[]).await?;
                        Ok(())
                    })
                },
            )
            .await;
        assert_eq!(outcome.unwrap().status, Status::Processed);
        assert_eq!(attempts.into_inner(), 3);
        assert_eq!(inbox.ledger(), ["evt-1"]);
        assert_eq!(
            inbox.value::<i32>("SELECT balance FROM account WHERE id = 1"),
            12
        );
    }
}

/// Each of two transactions reads what the other one writes.
#[tokio::test(flavor = "multi_thread")]
async fn g10_a_serialization_failure_at_the_commit_runs_the_transaction_again() {
    for consumer in both() {
        let inbox = Inbox::new();
        accounts(&inbox);
        set_isolation(&inbox, "serializable");
        let attempts = AtomicU32::new(0);
        let outcome = consumer
            .process(
                &mut inbox.connect().await,
                &message("placed", "evt-1"),
                |tx, _| {
                    Box::pin(async {
                        tx.query("SELECT sum(balance) FROM account", &[]).await?;
                        tx.execute("UPDATE account SET balance = 1 WHERE id = 1", &[])
                            .await?;
                        if attempts.fetch_add(1, Relaxed) == 0 {
                            inbox.execute(
                                "BEGIN; SELECT sum(balance) FROM account;
                             UPDATE account SET balance = 1 WHERE id = 2; COMMIT",
                            );
                        }
                        Ok(())
                    })
                },
            )
            .await;
        assert_eq!(outcome.unwrap().status, Status::Processed);
        assert_eq!(attempts.into_inner(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g10_a_deadlock_runs_the_transaction_again() {
    let inbox = Inbox::new();
    accounts(&inbox);
    let other = inbox.connect().await;
    let pid: i32 = other
        .query_one("SELECT pg_backend_pid()", &[])
        .await
        .unwrap()
        .get(0);
    let lock = "SET deadlock_timeout = '1h'; BEGIN; UPDATE account SET balance = 1 WHERE id = 2";
    other.batch_execute(lock).await.unwrap();
    let (finish, is_finished) = oneshot::channel();
    let (mut other, mut is_finished) = (Some((other, finish)), Some(is_finished));

    let consumer = Consumer::plain("billing");
    let outcome = consumer
        .process(
            &mut inbox.connect().await,
            &message("placed", "evt-1"),
            |tx, _| {
                let first = other.take();
                let second = if first.is_none() {
                    is_finished.take()
                } else {
                    None
                };
                let inbox = &inbox;
                Box::pin(async move {
                    let add = "UPDATE account SET balance = balance + 10 WHERE id = $1";
                    if let Some((other, finish)) = first {
                        // The session that looks for a deadlock first is rolled back.
                        tx.batch_execute("SET LOCAL deadlock_timeout = '10ms'")
                            .await?;
                        tx.execute(add, &[&1]).await?;
                        tokio::spawn(async move {
                            let update = "UPDATE account SET balance = 1 WHERE id = 1; COMMIT";
                            finish.send(other.batch_execute(update).await).unwrap();
                        });
                        block_in_place(|| inbox.database().wait_until_blocked(pid, || false));
                    } else if let Some(is_finished) = second {
                        is_finished.await??;
                        tx.execute(add, &[&1]).await?;
                    }
                    tx.execute(add, &[&2]).await?;
                    Ok(())
                })
            },
        )
        .await;
    assert_eq!(outcome.unwrap().status, Status::Processed);
    let balances: Vec<i32> = inbox.value("SELECT array_agg(balance ORDER BY id) FROM account");
    assert_eq!(balances, [11, 11]);
}

/// The handler returns its own error, which contains that of the driver.
#[derive(Debug, thiserror::Error)]
#[error("billing failed")]
struct BillingError(#[from] tokio_postgres::Error);

#[tokio::test(flavor = "multi_thread")]
async fn only_conflicts_run_again_and_only_a_few_times() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    for (sqlstate, expected) in [("40001", 7), ("40P01", 7), ("23505", 1), ("57014", 1)] {
        let mut attempts = 0;
        let result = Consumer::plain("billing")
            .process(&mut client, &message("placed", sqlstate), |tx, message| {
                attempts += 1;
                Box::pin(async move {
                    write(tx, message).await?;
                    let raised = tx.batch_execute(&raise(sqlstate)).await;
                    raised.map_err(|error| HandlerError::from(BillingError::from(error)))
                })
            })
            .await;
        let error = result.unwrap_err();
        assert_eq!(error.sqlstate(), Some(sqlstate));
        assert_eq!(error.is_conflict(), expected > 1);
        assert!(
            matches!(error, Error::Handler { .. }) && error.is_stored(),
            "{error:?}"
        );
        assert_eq!(attempts, expected, "{sqlstate}");
    }
    assert!(inbox.ledger().is_empty());
}

/// Each repetition would wait for `deadlock_timeout` again, and lock as many rows.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_halved_at_its_first_deadlock() {
    for is_named in [false, true] {
        let inbox = Inbox::with_stream();
        let (mut client, messages) = (inbox.connect().await, stream(8, 2));
        let mut sizes = Vec::new();
        let results = Consumer::new("stream")
            .process_batch(&mut client, &messages, |tx, messages| {
                sizes.push(messages.len());
                Box::pin(async move {
                    if messages.len() <= 2 {
                        return write_all(tx, messages).await;
                    }
                    let error = tx.batch_execute(&raise("40P01")).await.unwrap_err();
                    Err(if is_named {
                        messages[1].failed(error)
                    } else {
                        error.into()
                    })
                })
            })
            .await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(sizes, [8, 4, 2, 2, 4, 2, 2]);
        assert_stream(&inbox.ledger(), 8, 2);
    }
}
