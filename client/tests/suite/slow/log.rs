//! What a consumer logs.

use std::{
    io,
    sync::{Mutex, Once},
    time::Duration,
};

use inbox_test_support::wait_for;
use sequential_inbox_client::{
    Message,
    consumer::Outcome::{Processed, Retry},
};
use sqlx::PgConnection;
use tokio::task::spawn_blocking;
use tracing_subscriber::filter::LevelFilter;

use crate::{
    consumer::{inbox, sqlx_pool, write},
    setting::{Inbox, stream},
    spoiled::pool_of_one,
};

static TEXT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// All that the tests of this process have logged since its first start.
pub struct Log;

impl Log {
    pub fn start() -> Self {
        static START: Once = Once::new();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(LevelFilter::TRACE);
        START.call_once(|| {
            tracing::subscriber::set_global_default(subscriber.with_writer(|| Self).finish())
                .unwrap()
        });
        Self
    }

    pub fn text(&self) -> String {
        String::from_utf8(TEXT.lock().unwrap().clone()).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        TEXT.lock().unwrap().write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A hook of a production pool could have begun this transaction.
#[tokio::test(flavor = "multi_thread")]
async fn test_pool_warns_once() {
    let (database, log) = (Inbox::new(), Log::start());
    let pool = pool_of_one(&database);
    sqlx::raw_sql("BEGIN").execute(&pool).await.unwrap();
    let consumer = inbox(pool).consumer("hooked", write, ()).test_pool(true);
    for id in ["a", "b"] {
        assert_eq!(
            consumer
                .process(&Message::new("event", id, b""))
                .await
                .unwrap(),
            Processed
        );
    }
    assert_eq!(
        log.text()
            .matches(r#"nothing is committed consumer="hooked""#)
            .count(),
        1
    );
}

/// The message comes from a broker, so the inbox has not leased it.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_of_process_that_outlives_the_lease_is_logged() {
    async fn handler(_: &mut PgConnection, _: &Message<'_>, (): ()) -> anyhow::Result<()> {
        let line = r#"the handler has outlived its lease consumer="hung" count=1 id="a""#;
        let logged = move || Log.text().contains(line).then_some(());
        Ok(spawn_blocking(move || wait_for(line, logged)).await?)
    }
    let (database, _) = (Inbox::new(), Log::start());
    let consumer = inbox(sqlx_pool(&database))
        .consumer("hung", handler, ())
        .lease(Duration::from_millis(50));
    let outcome = consumer.process(&Message::new("event", "a", b"")).await;
    assert_eq!(outcome.unwrap(), Processed);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_debug_level_has_the_text_of_an_error() {
    async fn one(_: &mut PgConnection, _: &Message<'_>, (): ()) -> anyhow::Result<()> {
        Err(anyhow::anyhow!("card 4111").context("not booked"))
    }
    async fn all(db: &mut PgConnection, list: &[Message<'_>], (): ()) -> anyhow::Result<()> {
        one(db, &list[0], ()).await
    }
    let (database, log, messages) = (Inbox::with_stream(), Log::start(), stream(8, 8));
    let batches = inbox(sqlx_pool(&database))
        .consumer("stream", one, ())
        .batch_size(4);
    let lists = inbox(sqlx_pool(&database)).bulk_consumer("stream", all, ());
    assert_eq!(
        batches.process_batch(&messages[..4]).await.unwrap(),
        [Retry; 4]
    );
    assert_eq!(
        lists.process_batch(&messages[4..]).await.unwrap(),
        [Retry; 4]
    );

    let text = log.text();
    let lines = Vec::from_iter(text.lines().filter(|it| it.contains("card 4111")));
    let count = |part| lines.iter().filter(|it| it.contains(part)).count();
    assert_eq!([count("the text of a failure"), count("count=4")], [8, 2]);
    assert_eq!(
        [count(" DEBUG "), count("not booked: card 4111")],
        [lines.len(); 2]
    );
}
