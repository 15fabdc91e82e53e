//! The same scenario with every driver, from pools and through PgBouncer in transaction mode.

use inbox_test_support::pgbouncer::through;
use sequential_inbox_client::{Begun, Connection, Consumer, HandlerError, Message, Status, inbox};
use sqlx::{Connection as _, PgConnection, PgPool};
use tokio::task::block_in_place;
use tokio_postgres::SimpleQueryMessage;

use crate::{
    drivers::{sqlx_options, sqlx_options_for_pgbouncer},
    setting::{Inbox, connect, message},
};

/// Sends messages through everything that a consumer does. The handler writes claims of the
/// consumer `effects`: a claim that is not new would be an effect that happens twice.
async fn scenario<C: Connection<P>, P>(connection: &mut C, inbox: &Inbox) {
    let orders = Consumer::sequence("orders").give_up_after(2);
    for (message_type, id, expected) in [
        ("paid", "evt-2", Some(Status::Buffered)),
        ("placed", "poison", None),
        ("placed", "evt-1", Some(Status::Processed)),
        ("placed", "evt-1", Some(Status::Duplicate)),
        ("placed", "poison", Some(Status::DeadLetter)),
    ] {
        let result = orders
            .process(connection, &message(message_type, id), |tx, message| {
                Box::pin(async move {
                    if !inbox::claim("effects", &message.id).run(tx).await? {
                        return Err("the effect happens twice".into());
                    }
                    if message.id == "poison" {
                        Err("poison".into())
                    } else {
                        Ok(())
                    }
                })
            })
            .await;
        assert_eq!(
            result.as_ref().ok().map(|it| it.status),
            expected,
            "{id}: {result:?}"
        );
    }

    let billing = Consumer::plain("billing");
    let ids: Vec<String> = (0..20).map(|number| format!("evt-{number}")).collect();
    let messages: Vec<_> = ids
        .iter()
        .map(|id| Message::new("placed", id, b"{}"))
        .collect();
    for expected in [Status::Processed, Status::Duplicate] {
        let results = billing
            .process_batch(connection, &messages, |tx, messages| {
                let ids: Vec<String> = messages.iter().map(|it| format!("b-{}", it.id)).collect();
                Box::pin(async move {
                    let claims = inbox::claim_batch("effects", &ids).run(tx).await?;
                    if claims.contains(&false) {
                        Err("an effect happens twice".into())
                    } else {
                        Ok(())
                    }
                })
            })
            .await;
        assert!(
            results.iter().flatten().all(|it| it.status == expected),
            "{results:?}"
        );
        assert_eq!(results.iter().flatten().count(), 20);
    }
    let effects: i64 = inbox.value("SELECT count(*) FROM inbox_claims WHERE id1 = 'effects'");
    assert_eq!(effects, 2 + 20);
    assert_eq!(inbox.dead_letters(), ["poison|2|poison"]);

    let messages = [
        Message::new("placed", "evt-4", b"\xff\0")
            .key(b"\0")
            .headers(serde_json::json!({"a": "\""})),
        Message::tombstone("paid", "evt-5"),
        Message::new("shipped", "evt-6", b""),
    ]
    .map(|it| it.context("order-2"));
    let received = orders
        .process_batch(connection, &messages[1..], |_, _| panic!("they wait"))
        .await;
    assert!(received.iter().all(|it| it.is_ok()), "{received:?}");
    let orders = Consumer::new("orders");
    assert_eq!(
        orders.put_batch(connection, &messages).await.unwrap(),
        [true, false, false]
    );
    let mut stored = Vec::new();
    let sweep = orders.sweep_batch(connection, |_, messages| {
        stored.extend(messages.iter().map(|&it| it.clone()));
        Box::pin(async { Ok(()) })
    });
    sweep.await.unwrap();
    assert!(stored.iter_mut().all(|it| it.record.take().is_some()));
    assert_eq!(stored, messages);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlx_connection_and_pool() {
    let inbox = Inbox::new();
    let options = sqlx_options(&inbox);
    scenario(
        &mut PgConnection::connect_with(&options).await.unwrap(),
        &inbox,
    )
    .await;
    let inbox = Inbox::new();
    let pool = PgPool::connect_lazy_with(sqlx_options(&inbox));
    scenario(&mut pool.acquire().await.unwrap(), &inbox).await;
}

/// COMMIT reports no error for an aborted transaction. It only rolls back.
#[tokio::test(flavor = "multi_thread")]
async fn sqlx_does_not_commit_an_aborted_transaction() {
    let inbox = Inbox::new();
    let mut connection = PgConnection::connect_with(&sqlx_options(&inbox))
        .await
        .unwrap();
    let billing = Consumer::plain("billing");
    for _ in 0..2 {
        let result = billing
            .process(&mut connection, &message("placed", "evt-1"), |tx, _| {
                Box::pin(async move {
                    let _ = sqlx::query("SELECT 1 / 0").execute(tx).await;
                    Ok(())
                })
            })
            .await;
        assert_eq!(result.unwrap_err().sqlstate(), Some("25P02"));
    }
}

type Result = std::result::Result<String, HandlerError>;

/// Processes a message with handlers that borrow local state.
async fn with_deadpool(pool: deadpool_postgres::Pool, id: String) -> Result {
    let (mut connection, message) = (pool.get().await?, Message::new("placed", &*id, b"{}"));
    let (entry, mut calls) = (format!("entry {id}"), 0);
    let outcome = Consumer::plain("billing")
        .process(&mut connection, &message, |tx, _| {
            calls += 1;
            Box::pin(async {
                tx.execute("INSERT INTO ledger VALUES ($1)", &[&entry])
                    .await?;
                Ok(())
            })
        })
        .await?;
    if let Begun::Work(work) = Consumer::plain("shipping")
        .begin(&mut connection, &message)
        .await?
    {
        work.execute("UPDATE ledger SET entry = entry", &[]).await?;
        work.commit().await?;
    }
    Ok(format!("{:?} {entry} {calls}", outcome.status))
}

async fn with_sqlx(pool: PgPool, id: String) -> Result {
    let (mut connection, message) = (pool.acquire().await?, Message::new("placed", &*id, b"{}"));
    let (entry, mut calls) = (format!("entry {id}"), 0);
    let outcome = Consumer::plain("billing")
        .process(&mut connection, &message, |tx, _| {
            calls += 1;
            Box::pin(async {
                sqlx::query("INSERT INTO ledger VALUES ($1)")
                    .bind(&entry)
                    .execute(tx)
                    .await?;
                Ok(())
            })
        })
        .await?;
    Ok(format!("{:?} {entry} {calls}", outcome.status))
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_borrow_local_state_in_spawned_tasks() {
    let inbox = Inbox::new();
    let pools = (
        inbox.pool(4),
        PgPool::connect_lazy_with(sqlx_options(&inbox)),
    );
    let spawned = tokio::spawn(with_deadpool(pools.0.clone(), "1".into()))
        .await
        .unwrap();
    assert_eq!(spawned.unwrap(), "Processed entry 1 1");
    let spawned = tokio::spawn(with_sqlx(pools.1.clone(), "2".into()))
        .await
        .unwrap();
    assert_eq!(spawned.unwrap(), "Processed entry 2 1");
    assert_eq!(inbox.ledger(), ["entry 1", "entry 2"]);
}

mod tools {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PgBouncer; make test-more runs it"]
    async fn tokio_postgres_through_pgbouncer() {
        let inbox = Inbox::new();
        let dsn = block_in_place(|| through(inbox.database().dsn()));
        let mut client = connect(&dsn).await;
        scenario(&mut client, &inbox).await;
        // A statement that is prepared by name belongs to one of PgBouncer's connections.
        let prepared = client
            .simple_query("SELECT name FROM pg_prepared_statements")
            .await
            .unwrap();
        let has_row = |it: &SimpleQueryMessage| matches!(it, SimpleQueryMessage::Row(_));
        assert!(!prepared.iter().any(has_row), "{prepared:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PgBouncer; make test-more runs it"]
    async fn sqlx_through_pgbouncer() {
        let inbox = Inbox::new();
        let options = sqlx_options_for_pgbouncer(&inbox);
        scenario(
            &mut PgConnection::connect_with(&options).await.unwrap(),
            &inbox,
        )
        .await;
    }
}
