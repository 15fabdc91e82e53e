//! Values that the server would refuse as they are.

use inbox_test_support::cluster;
use sequential_inbox_client::{Consumer, Message, Status, inbox};
use tokio::task::block_in_place;

use crate::setting::{Inbox, all, connect, message, write, write_all};

#[tokio::test(flavor = "multi_thread")]
async fn ids_and_contexts_with_nul_stay_different_in_a_batch() {
    for consumer in all() {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let messages = ["a\0b", "a\u{fffd}b", "\0"].map(|it| message("placed", it).context(it));
        let mut calls = 0;
        let results = consumer.process_batch(&mut client, &messages[..2], |tx, seen| {
            calls += 1;
            // It names the message as the caller has it.
            let error = (calls == 1).then(|| messages[0].failed("no"));
            Box::pin(async move { error.map_or(Ok(()), Err).and(write_all(tx, seen).await) })
        });
        assert!(results.await[0].as_ref().unwrap_err().is_stored());
        assert_eq!(calls, 2);
        assert!(consumer.put(&mut client, &messages[2]).await.unwrap());

        inbox.make_due();
        let sweep = consumer.sweep(&mut client, |tx, it| {
            assert_eq!(it.context.as_ref(), Some(&it.id));
            Box::pin(write(tx, it))
        });
        assert_eq!(sweep.await.unwrap().processed, 2);
        let results = consumer.process_batch(&mut client, &messages, write_all);
        assert!(results.await.iter().all(Result::is_ok));
        let mut ledger = inbox.ledger();
        ledger.sort();
        assert_eq!(ledger, [r"\x00", r"\x610062", "a\u{fffd}b"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_text_that_the_database_cannot_encode_is_escaped() {
    let create = "CREATE DATABASE latin1 ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0";
    block_in_place(|| cluster().sql("postgres", create)).unwrap();
    let mut client = connect(&cluster().dsn_of("latin1")).await;
    inbox::install(&mut client).await.unwrap();
    for consumer in [Consumer::new("new"), Consumer::plain("plain")] {
        for (text, stored) in [
            ("für 5 €\0", r"f\u{fc}r 5 \u{20ac}\u{fffd}"),
            ("für 5 £", "für 5 £"),
        ] {
            let id = stored.len().to_string();
            let message = Message::new("placed", &id, b"");
            let result = consumer
                .process(&mut client, &message, |_, _| {
                    Box::pin(async move { Err(text.into()) })
                })
                .await;
            let error = result.unwrap_err();
            assert!(error.is_stored(), "{error}");
            let sql = "SELECT last_error FROM sequenced_message ORDER BY id DESC LIMIT 1";
            assert_eq!(
                client.query_one(sql, &[]).await.unwrap().get::<_, &str>(0),
                stored
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_a_named_schema_need_not_be_in_the_search_path() {
    let inbox = Inbox::empty();
    inbox.execute(r#"CREATE SCHEMA "my ""inbox""#);
    let mut client = inbox.connect().await;
    client
        .batch_execute(r#"SET search_path = "my ""inbox""#)
        .await
        .unwrap();
    inbox::install(&mut client).await.unwrap();
    client.batch_execute("RESET search_path").await.unwrap();

    let message = Message::new("placed", "evt-1", b"{}");
    let billing = Consumer::plain("billing");
    let error = billing.begin(&mut client, &message).await.unwrap_err();
    assert_eq!(error.sqlstate(), Some("42883"), "{error}");
    let billing = billing.in_schema("my \"inbox");
    assert!(
        billing
            .fail(&mut client, &message, "closed")
            .await
            .unwrap()
            .is_none()
    );
    let outcome = billing
        .process(&mut client, &message, |_, _| Box::pin(async { Ok(()) }))
        .await;
    assert_eq!(outcome.unwrap().status, Status::Processed);
    assert!(billing.next(&mut client, None).await.unwrap().is_none());
}
