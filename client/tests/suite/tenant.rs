//! Handlers that change the role and the `search_path`, as a service with many tenants does.

use sequential_inbox_client::{Message, consumer::Outcome};
use sqlx::{AssertSqlSafe, PgConnection};
use tokio_postgres::Transaction;

use crate::{
    consumer::{inbox, run_payload, sqlx_pool},
    proxy::Proxy,
    setting::Inbox,
};

/// Creates a role that cannot use the inbox's schema, and returns the statements of its handler. A
/// deferred trigger notes the role and the `search_path` at COMMIT.
fn tenant(inbox: &Inbox) -> String {
    let role = format!("tenant_{}", inbox.database().name());
    inbox.execute(&format!(
        "CREATE ROLE {role};
         REVOKE ALL ON SCHEMA public FROM PUBLIC;
         CREATE SCHEMA app AUTHORIZATION {role}
             CREATE TABLE invoice (id int)
             CREATE TABLE audit (who text);
         CREATE FUNCTION app.note() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN INSERT INTO audit VALUES (current_user); RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER note AFTER INSERT ON app.invoice INITIALLY DEFERRED
             FOR EACH ROW EXECUTE FUNCTION app.note()"
    ));
    format!("SET LOCAL ROLE {role}; SET LOCAL search_path = app; INSERT INTO invoice VALUES (1)")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_may_change_its_role_and_search_path() {
    let database = Inbox::new();
    let (sql, pool) = (tenant(&database), database.pool(1));
    let messages =
        ["0", "1", "2", "3", "4", "5"].map(|id| Message::new("placed", id, sql.as_bytes()));
    // The service itself has a role, and a search_path that needs quoting.
    let service = format!("\"it's@.\\{}\"", database.database().name());
    let set = format!(
        "CREATE ROLE {service} SUPERUSER; SET ROLE {service}; SET search_path = {service}, public"
    );
    pool.get().await.unwrap().batch_execute(&set).await.unwrap();
    let billing = inbox(pool).consumer("billing", run_payload, ());
    let outcomes = billing.batch_size(4).process_batch(&messages[..5]).await;
    assert_eq!(outcomes.unwrap(), [Outcome::Processed; 5]);

    let with_sqlx = async |db: &mut PgConnection, _: &Message<'_>, sql: String| {
        sqlx::raw_sql(AssertSqlSafe(sql))
            .execute(db)
            .await
            .map(drop)
    };
    let billing = inbox(sqlx_pool(&database)).consumer("billing", with_sqlx, sql.clone());
    billing.process(&messages[5]).await.unwrap();
    assert_eq!(database.count("app.audit WHERE who ^@ 'tenant'"), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn g4_such_a_handler_still_fails_if_it_aborts_or_ends_its_transaction() {
    let handler = async |db: &mut Transaction<'_>, message: &Message<'_>, sql: String| {
        db.batch_execute(&sql).await?;
        _ = db.batch_execute(&message.id).await;
        anyhow::Ok(())
    };
    let database = Inbox::new();
    let billing = inbox(database.pool(1)).consumer("billing", handler, tenant(&database));
    for (fault, expected) in [
        ("SELECT 1 / 0", Outcome::Retry),
        ("COMMIT", Outcome::DeadLetter),
        ("ROLLBACK", Outcome::DeadLetter),
        ("ROLLBACK; BEGIN", Outcome::DeadLetter),
    ] {
        let outcome = billing.process(&Message::new("placed", fault, b"")).await;
        assert_eq!(outcome.unwrap(), expected, "{fault}");
    }
    assert_eq!(database.count("app.invoice"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_message_of_such_a_handler_needs_a_further_request() {
    let database = Inbox::new();
    let (sql, proxy) = (tenant(&database), Proxy::start(&database));
    let pool = proxy.bb8();
    drop(pool.get().await.unwrap());
    proxy.traffic();
    let billing = inbox(pool).consumer("billing", run_payload, ());
    for (id, requests) in [("first", 6), ("second", 5)] {
        let outcome = billing
            .process(&Message::new("placed", id, sql.as_bytes()))
            .await;
        assert_eq!(
            (outcome.unwrap(), proxy.traffic().requests),
            (Outcome::Processed, requests)
        );
    }
    assert_eq!(database.count("app.audit WHERE who ^@ 'tenant'"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn such_a_handler_keeps_its_writes_in_a_tests_transaction() {
    let database = Inbox::new();
    // The client's own savepoint has this name too.
    let sql = format!("SAVEPOINT inbox_done; {}", tenant(&database));
    let pool = database.pool(1);
    let begin = "BEGIN; SELECT 1";
    pool.get()
        .await
        .unwrap()
        .batch_execute(begin)
        .await
        .unwrap();
    let billing = inbox(pool.clone()).consumer("billing", run_payload, ());
    let message = Message::new("placed", "1", sql.as_bytes());
    let outcome = billing.test_pool(true).process(&message).await;
    assert_eq!(outcome.unwrap(), Outcome::Processed);

    let connection = pool.get().await.unwrap();
    let invoices = connection.query("SELECT FROM app.invoice", &[]).await;
    assert_eq!(invoices.unwrap().len(), 1);
    assert_eq!(database.count("app.invoice"), 0);
}
