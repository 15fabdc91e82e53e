//! The log of the client has names and ids, but no payloads.

use sequential_inbox_client::HandlerError;

use crate::{
    setting::{Inbox, both, message, process},
    slow::log::Log,
};

#[tokio::test(flavor = "multi_thread")]
async fn no_payload_is_logged() {
    // This also takes what other tests log: none of them may show a payload.
    let log = Log::start();
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    for consumer in both() {
        let consumer = consumer.give_up_after(2);
        for (id, attempts) in [("evt-1", 0), ("evt-2", 1), ("evt-3", 2)] {
            let message = message("placed", id).context(id);
            for _ in 0..attempts {
                let failing = consumer.process(&mut client, &message, |_, message| {
                    let payload = String::from_utf8_lossy(&message.payload).into_owned();
                    Box::pin(async { Err(HandlerError::from(payload)) })
                });
                // The last failure makes the message a dead letter.
                let _ = failing.await;
            }
            process(&consumer, &mut client, &message).await;
        }
    }
    let log = log.text();
    assert!(!log.contains("SECRET"), "{log}");
    for expected in [
        r#"consumer="billing""#,
        r#"consumer="orders""#,
        r#"message_type="placed" id="evt-1" status=Processed"#,
        "status=DeadLetter",
        "is_stored=true",
    ] {
        assert!(log.contains(expected), "{expected} is missing:\n{log}");
    }
}
