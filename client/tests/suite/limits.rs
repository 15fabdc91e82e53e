//! Values that the server would refuse as they are.

use std::time::Duration;

use inbox_test_support::cluster;
use sequential_inbox_client::{Consumer, Message, inbox};
use tokio::task::block_in_place;

use crate::setting::{Inbox, all, connect, message, write};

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
