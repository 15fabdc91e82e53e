//! The connection is lost during COMMIT. Only the redelivery shows what has happened.

use std::net::ToSocketAddrs;

use cutting_proxy::{Cut, Proxy};
use inbox_test_support::cluster;
use sequential_inbox_client::{Consumer, Error, Status};
use sqlx::{Connection, PgConnection};

use crate::setting::{Inbox, both, connect, message, process, write};

/// Starts a proxy that cuts the connection at COMMIT. Returns a connection string for it.
fn cutting(inbox: &Inbox, cut: Cut) -> (String, Proxy) {
    let server = (cluster().host(), cluster().port());
    let address = server.to_socket_addrs().unwrap().next().unwrap();
    let proxy = Proxy::start(address, move || Some(cut)).unwrap();
    let url = cluster().url_of(inbox.database().name());
    let port = |port: u16| format!(":{port}/");
    let url = url.replace(&port(server.1), &port(proxy.address().port()));
    (format!("{url}?sslmode=disable"), proxy)
}

#[tokio::test(flavor = "multi_thread")]
async fn g1_g3_the_redelivery_decides_after_a_lost_commit() {
    for consumer in both() {
        // Were it a failure, it would be the last permitted one.
        let consumer = consumer.give_up_after(1);
        let inbox = Inbox::new();
        let mut direct = inbox.connect().await;
        for (cut, expected) in [
            (Cut::Before, [Status::Processed].as_slice()),
            (Cut::During, &[Status::Processed, Status::Duplicate]),
            (Cut::After, &[Status::Duplicate]),
        ] {
            let id = format!("{cut:?}");
            let message = message("placed", &id).context(&*id);
            let (url, _proxy) = cutting(&inbox, cut);
            let mut client = connect(&url).await;
            let result = consumer
                .process(&mut client, &message, |tx, it| Box::pin(write(tx, it)))
                .await;
            let error = result.unwrap_err();
            assert!(
                matches!(error, Error::CommitUnknown(_)),
                "{cut:?}: {error:?}"
            );
            assert!(!error.is_stored() && !error.is_conflict());

            let outcome = process(&consumer, &mut direct, &message).await;
            assert!(expected.contains(&outcome.status), "{cut:?}: {outcome:?}");
        }
        let mut ledger = inbox.ledger();
        ledger.sort();
        assert_eq!(ledger, ["After", "Before", "During"]);
        assert!(inbox.dead_letters().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g1_a_batch_with_a_lost_commit_is_not_acknowledged() {
    for consumer in both() {
        let inbox = Inbox::new();
        let messages = ["evt-1", "evt-2"].map(|id| message("placed", id).context(id));
        let (url, _proxy) = cutting(&inbox, Cut::After);
        let mut client = connect(&url).await;
        let results = consumer
            .process_batch(&mut client, &messages, |tx, messages| {
                Box::pin(async move {
                    for message in messages {
                        write(tx, message).await?;
                    }
                    Ok(())
                })
            })
            .await;
        assert!(results.iter().all(Result::is_err), "{results:?}");
        assert_eq!(inbox.ledger(), ["evt-1", "evt-2"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g1_sqlx_reports_a_lost_commit_too() {
    let inbox = Inbox::new();
    let (url, _proxy) = cutting(&inbox, Cut::After);
    let (billing, message) = (Consumer::plain("billing"), message("placed", "evt-1"));
    let mut connection = PgConnection::connect(&url).await.unwrap();
    let result = billing
        .process(&mut connection, &message, |_, _| Box::pin(async { Ok(()) }))
        .await;
    let error = result.unwrap_err();
    assert!(matches!(error, Error::CommitUnknown(_)), "{error:?}");
    let outcome = process(&billing, &mut inbox.connect().await, &message).await;
    assert_eq!(outcome.status, Status::Duplicate);
}
