//! One consumer may serve several inboxes and types, in which the same id means different messages.

use sequential_inbox_client::{Consumer, Message, Status, inbox};
use tokio::sync::Notify;
use tokio_postgres::Client;

use crate::setting::{Inbox, all, message, status};

/// Processes the second message while the handler of the first one runs.
async fn both_at_once(consumer: &Consumer, clients: [Client; 2], messages: [&Message<'_>; 2]) {
    let ([mut one, mut other], has_begun, may_end) = (clients, Notify::new(), Notify::new());
    let first = consumer.process(&mut one, messages[0], |_, _| {
        Box::pin(async {
            has_begun.notify_one();
            may_end.notified().await;
            Ok(())
        })
    });
    let second = async {
        has_begun.notified().await;
        let status = status(consumer, &mut other, messages[1]).await;
        may_end.notify_one();
        status
    };
    let (first, second) = tokio::join!(first, second);
    assert_eq!([first.unwrap().status, second], [Status::Processed; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_id_runs_in_two_databases_at_once() {
    let tenants = [Inbox::new(), Inbox::new()];
    for (n, consumer) in all().into_iter().enumerate() {
        let (id, clients) = (
            n.to_string(),
            [tenants[0].connect().await, tenants[1].connect().await],
        );
        both_at_once(
            &consumer,
            clients,
            [&message("placed", &id).context(&*id); 2],
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_id_runs_in_two_schemas_at_once() {
    let database = Inbox::empty();
    let mut clients = [database.connect().await, database.connect().await];
    for (client, schema) in clients.iter_mut().zip(["a", "b"]) {
        let create = format!(
            "CREATE SCHEMA {schema}; SET search_path = {schema}; CREATE TABLE ledger (entry text)"
        );
        client.batch_execute(&create).await.unwrap();
        inbox::install(client).await.unwrap();
    }
    let message = Message::new("placed", "42", b"");
    both_at_once(&Consumer::new("billing"), clients, [&message; 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_failure_is_recorded_only_in_its_own_database() {
    let (tenants, billing) = ([Inbox::new(), Inbox::new()], Consumer::new("billing"));
    let (message, mut client) = (
        Message::new("placed", "42", b""),
        tenants[0].connect().await,
    );
    let losing = billing.process(&mut client, &message, |tx, message| {
        Box::pin(async move {
            _ = tx
                .batch_execute("SELECT pg_terminate_backend(pg_backend_pid())")
                .await;
            Err(message.failed_permanently("no funds"))
        })
    });
    assert!(!losing.await.unwrap_err().is_stored());
    for (tenant, expected) in [(1, Status::Processed), (0, Status::DeadLetter)] {
        let mut client = tenants[tenant].connect().await;
        assert_eq!(status(&billing, &mut client, &message).await, expected);
    }
}
