//! Serialization failures and deadlocks: the whole transaction runs again.

use sequential_inbox_client::{Consumer, Error, HandlerError};

use crate::setting::{Inbox, assert_stream, message, stream, write, write_all};

fn raise(sqlstate: &str) -> String {
    format!("DO $$ BEGIN RAISE EXCEPTION 'no' USING ERRCODE = '{sqlstate}'; END $$")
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
