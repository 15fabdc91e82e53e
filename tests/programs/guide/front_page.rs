//! Runs the two programs of `client/README.md`.

use inbox_test_support::{Database, cluster};

include!(concat!(env!("OUT_DIR"), "/front_page.rs"));

#[test]
fn both_ways_book_a_message_once() -> anyhow::Result<()> {
    let database = Database::bare();
    database.execute("CREATE TABLE booking (amount integer)");
    let url = cluster().url_of(database.name());
    tokio::runtime::Runtime::new()?.block_on(async {
        let messages = ["evt-1", "evt-1"].map(|id| Message::new("placed", id, b"10"));
        consume(PgPool::connect(&url).await?, &messages, async {}).await?;

        let (mut client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        book_once(&mut client, "evt-2", 5).await?;
        book_once(&mut client, "evt-2", 5).await
    })?;
    let amounts: Vec<i32> = database.value("SELECT array_agg(amount ORDER BY amount) FROM booking");
    assert_eq!(amounts, [5, 9]);
    Ok(())
}
