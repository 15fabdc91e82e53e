//! The log of the client has names and ids, but no payloads.

use std::{
    io,
    sync::{Arc, Mutex},
};

use sequential_inbox_client::HandlerError;
use tracing_subscriber::filter::LevelFilter;

use crate::setting::{Inbox, both, message, process};

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_payload_is_logged() {
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_max_level(LevelFilter::TRACE)
        .with_writer(move || writer.clone())
        .finish();
    // This also takes what other tests log: none of them may show a payload.
    tracing::subscriber::set_global_default(subscriber).unwrap();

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
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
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
