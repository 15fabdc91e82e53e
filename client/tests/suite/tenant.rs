//! Handlers that change the role and the `search_path`, as a service with many tenants does.

use sequential_inbox_client::{Begun, Consumer, HandlerError, Status};
use sqlx::{Connection, PgConnection};
use tokio_postgres::Transaction;

use crate::{
    drivers::sqlx_options,
    setting::{Inbox, all, message},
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

async fn run(tx: &Transaction<'_>, sql: &str) -> Result<(), HandlerError> {
    Ok(tx.batch_execute(sql).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_may_change_its_role_and_search_path() {
    for consumer in all() {
        let inbox = Inbox::new();
        let (sql, mut client) = (&*tenant(&inbox), inbox.connect().await);
        let messages = ["0", "1", "2", "3", "4", "5"].map(|id| message("placed", id).context(id));
        // The service itself has a role, and a search_path that needs quoting.
        let service = format!("\"it's@.\\{}\"", inbox.database().name());
        let set = format!(
            "CREATE ROLE {service} SUPERUSER; SET ROLE {service}; SET search_path = {service}, public"
        );
        client.batch_execute(&set).await.unwrap();

        let result = consumer
            .process(&mut client, &messages[0], |tx, _| Box::pin(run(tx, sql)))
            .await;
        assert_eq!(result.unwrap().status, Status::Processed);
        let Begun::Work(work) = consumer.begin(&mut client, &messages[1]).await.unwrap() else {
            panic!("it is new");
        };
        run(&work, sql).await.unwrap();
        work.commit().await.unwrap();

        consumer.put(&mut client, &messages[2]).await.unwrap();
        let swept = consumer
            .sweep(&mut client, |tx, _| Box::pin(run(tx, sql)))
            .await;
        assert_eq!(swept.unwrap().processed, 1);
        consumer
            .put_batch(&mut client, &messages[3..5])
            .await
            .unwrap();
        let swept = consumer
            .sweep_batch(&mut client, |tx, _| Box::pin(run(tx, sql)))
            .await;
        assert_eq!(swept.unwrap().processed, 2);

        let mut connection = PgConnection::connect_with(&sqlx_options(&inbox))
            .await
            .unwrap();
        let result = consumer
            .process(&mut connection, &messages[5], |tx, _| {
                Box::pin(async move {
                    sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(tx).await?;
                    Ok(())
                })
            })
            .await;
        assert_eq!(result.unwrap().status, Status::Processed);
        assert_eq!(inbox.count("app.audit WHERE who ^@ 'tenant'"), 5);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g4_such_a_handler_still_fails_if_it_aborts_or_ends_its_transaction() {
    let inbox = Inbox::new();
    let (sql, mut client) = (&*tenant(&inbox), inbox.connect().await);
    let consumer = Consumer::new("orders").give_up_after(1);
    let faults = ["SELECT 1 / 0", "COMMIT", "ROLLBACK", "ROLLBACK; BEGIN"];
    let messages = faults.map(|it| message("placed", it).context(it));
    consumer.put_batch(&mut client, &messages).await.unwrap();
    let sweep = consumer.sweep(&mut client, |tx, message| {
        Box::pin(async move {
            run(tx, sql).await?;
            _ = run(tx, &message.id).await;
            Ok(())
        })
    });
    assert_eq!(sweep.await.unwrap().failed, 4);
    assert_eq!(
        (inbox.count("app.invoice"), inbox.dead_letters().len()),
        (0, 4)
    );
}
