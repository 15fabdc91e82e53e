//! The default limit of a handler. Only the crate itself can shorten its five minutes.

use std::time::Duration;

use crate::processing::policy::Policy;

#[test]
fn the_default_limit_is_ten_leases_and_at_least_five_minutes() {
    let limit = |lease| {
        Policy {
            lease,
            ..Policy::new(String::new(), String::new())
        }
        .default_limit()
    };
    assert_eq!(limit(Duration::from_secs(5)), Duration::from_mins(5));
    assert_eq!(limit(Duration::from_mins(3)), Duration::from_mins(30));
    assert_eq!(limit(Duration::MAX), Duration::MAX);
}

#[cfg(feature = "deadpool")]
mod slow {
    use std::future::pending;

    use deadpool_postgres::{Manager, Pool};
    use inbox_test_support::Database;
    use tokio::{runtime::Runtime, time::timeout};
    use tokio_postgres::{NoTls, Transaction};

    use super::Duration;
    use crate::{HandlerError, Inbox, Message, consumer::Outcome::Retry};

    async fn hang(
        db: &mut Transaction<'_>,
        message: &Message<'_>,
        (): (),
    ) -> Result<(), HandlerError> {
        db.batch_execute("INSERT INTO ledger VALUES ('')").await?;
        match &*message.id {
            "in a statement" => Ok(db.batch_execute("SELECT pg_sleep(3600)").await?),
            _ => pending().await,
        }
    }

    #[test]
    fn a_handler_without_a_timeout_fails_and_leaves_no_statement() -> Result<(), HandlerError> {
        let database = Database::new();
        let pool = Pool::builder(Manager::new(database.dsn().parse()?, NoTls)).build()?;
        let consumer = Inbox::new(pool)
            .schema("public")
            .consumer("notes", hang, ());
        let mut consumer = consumer.lease(Duration::from_millis(100));
        consumer.runner.policy.shortest_default_limit = Duration::from_secs(2);

        let messages = ["in its code", "in a statement"].map(|id| Message::new("noted", id, b""));
        let processing =
            async { timeout(Duration::from_mins(2), consumer.process_batch(&messages)).await };
        assert_eq!(Runtime::new()?.block_on(processing)??, [Retry; 2]);

        let count = |rows: &str| database.value::<i64>(&format!("SELECT count(*) FROM {rows}"));
        assert_eq!(
            count("inbox_messages WHERE attempts = 1 AND last_error ~ 'set the option `timeout`'"),
            2
        );
        assert_eq!(count("ledger"), 0);
        assert_eq!(
            count("pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"),
            0
        );
        Ok(())
    }
}
