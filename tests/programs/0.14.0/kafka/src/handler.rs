use sequential_inbox_client::Message;
use sqlx::PgConnection;

#[derive(serde::Deserialize)]
struct Item {
    sku: i32,
}

pub async fn reserve(db: &mut PgConnection, message: &Message<'_>, _: ()) -> anyhow::Result<()> {
    let Some(Item { sku }) = message.parse()? else { return Ok(()) }; // a tombstone reserves nothing
    sqlx::query("UPDATE stock SET available = available - 1 WHERE sku = $1").bind(sku).execute(&mut *db).await?;
    let insert = sqlx::query("INSERT INTO reservation (sku, message_id, order_id) VALUES ($1, $2, $3)");
    insert.bind(sku).bind(&*message.id).bind(message.context.as_deref()).execute(db).await?;
    Ok(())
}
