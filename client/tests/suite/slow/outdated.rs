//! A session that has loaded the extension's library before an upgrade lacks the symbols of the new one.

use sequential_inbox_client::{
    Message,
    consumer::{Consumer, Outcome, Pool},
};
use sqlx::{AssertSqlSafe, PgConnection};

use crate::{
    consumer::{inbox, run_payload},
    setting::{HOUR, Inbox},
    spoiled::pool_of_one,
};

/// Gives a function a symbol that no library has, so that its calls get the server's own error until [`repair`].
fn outdate(database: &Inbox, function: &str) {
    database.execute(&format!(
        "CREATE TABLE saved AS SELECT oid, prolang, probin, prosrc FROM pg_proc WHERE proname = '{function}';
         CREATE TABLE old_session AS SELECT pid FROM pg_stat_activity
             WHERE datname = current_database() AND query ~ 'COMMIT' AND pid <> pg_backend_pid();
         UPDATE pg_proc SET prolang = l.oid, probin = '$libdir/plpgsql', prosrc = 'new_symbol'
         FROM pg_language l WHERE l.lanname = 'c' AND proname = '{function}'"
    ));
    assert!(database.count("old_session") > 0);
}

fn repair(database: &Inbox) {
    database.execute(
        "UPDATE pg_proc p SET prolang = s.prolang, probin = s.probin, prosrc = s.prosrc FROM saved s WHERE s.oid = p.oid;
         DROP TABLE saved, old_session",
    );
}

async fn check<P: Pool>(database: &Inbox, consumer: Consumer<P>) {
    let consumer = consumer.max_attempts(1).lease(HOUR);
    for function in ["inbox_take", "inbox_done", "inbox_poll"] {
        let message = Message::new("noted", function, b"INSERT INTO ledger VALUES ('')");
        consumer.put(&message).await.unwrap();
        outdate(database, function);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let workers = tokio::spawn(consumer.work(1, stopped));
        database.wait_for(0, "pg_stat_activity JOIN old_session USING (pid)");
        repair(database);
        database.wait_for(0, "inbox_messages");
        drop(stop);
        workers.await.unwrap().unwrap();
    }
    assert_eq!(database.count("ledger"), 3);

    // The handler's own calls fail like any other statement.
    database.execute("CREATE FUNCTION own() RETURNS void LANGUAGE plpgsql AS 'BEGIN END'");
    consumer
        .put(&Message::new("noted", "a", b""))
        .await
        .unwrap();
    outdate(database, "own");
    for sql in ["SELECT own()", "SELECT missing()"] {
        let message = Message::new("noted", sql, sql.as_bytes());
        assert_eq!(
            consumer.process(&message).await.unwrap(),
            Outcome::DeadLetter
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokio_postgres_reconnects_and_uses_no_attempt() {
    let database = Inbox::new();
    check(
        &database,
        inbox(database.pool(1)).consumer("notes", run_payload, ()),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlx_reconnects_and_uses_no_attempt() {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> anyhow::Result<()> {
        let sql = AssertSqlSafe(str::from_utf8(&message.payload)?);
        Ok(sqlx::raw_sql(sql).execute(db).await.map(drop)?)
    }
    let database = Inbox::new();
    check(
        &database,
        inbox(pool_of_one(&database)).consumer("notes", handler, ()),
    )
    .await;
}
