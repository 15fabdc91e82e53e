//! Values that the server would refuse as they are.

use std::time::Duration;

use inbox_test_support::cluster;
use sequential_inbox_client::{Consumer, Message, inbox};
use tokio::task::block_in_place;

use crate::setting::{Inbox, all, connect, message, write, write_all};

#[tokio::test(flavor = "multi_thread")]
async fn every_setting_may_have_its_largest_value() {
    for consumer in all() {
        let consumer = consumer
            .retry_after(Duration::MAX)
            .lease(Duration::MAX)
            .timeout(Duration::MAX)
            .give_up_after(u32::MAX)
            .drain_limit(usize::MAX);
        let inbox = Inbox::new();
        let (mut client, message) = (inbox.connect().await, message("placed", "evt-1"));
        let result = consumer
            .process(&mut client, &message, |_, _| {
                Box::pin(async { Err("no".into()) })
            })
            .await;
        let error = result.unwrap_err();
        assert!(error.is_stored(), "{error}");
        assert_eq!(
            inbox.count("sequenced_message WHERE next_attempt_at > now() + '900 years'"),
            1
        );
        inbox.make_due();
        let swept = consumer
            .sweep(&mut client, |tx, it| Box::pin(write(tx, it)))
            .await;
        assert_eq!(swept.unwrap().processed, 1);

        let (transaction, message) = (
            client.transaction().await.unwrap(),
            Message::new("a", "b", b""),
        );
        let fail = inbox::fail(&message, None, "no", Some(Duration::MAX));
        assert!(fail.run(&transaction).await.unwrap());
    }
}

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
async fn the_calls_of_the_lower_level_agree_on_an_id_with_nul() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let tx = client.transaction().await.unwrap();
    assert!(inbox::claim("billing", "\0").run(&tx).await.unwrap());
    let claims = inbox::claim_batch("billing", &["\0", r"\x00", "\u{fffd}"]).run(&tx);
    assert_eq!(claims.await.unwrap(), [false, false, true]);
    let claim = inbox::try_claim("billing", "\0").run(&tx);
    assert_eq!(claim.await.unwrap(), inbox::TryClaim::Duplicate);
    assert!(
        inbox::annotate("billing", "\0", &serde_json::json!({}))
            .run(&tx)
            .await
            .unwrap()
    );

    let early = message("paid", "\0").context("\0");
    let received = inbox::receive(&early).run(&tx).await.unwrap();
    let instance = inbox::sequence("orders", "\0").run(&tx).await.unwrap();
    assert_eq!(received.instance, Some(instance));
    assert_eq!(inbox::lookup("paid", "\0").run(&tx).await.unwrap().len(), 1);
    let failed = message("\0", "\0");
    assert!(
        inbox::fail(&failed, None, "no", None)
            .run(&tx)
            .await
            .unwrap()
    );
    assert_eq!(
        inbox::lookup("\0", "\0").run(&tx).await.unwrap()[0].state,
        "FAILED"
    );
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
