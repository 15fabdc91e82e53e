//! The consumer process. It keeps its connection to the broker while the database is down, because a
//! lost connection counts as a delivery of all prefetched messages.

use std::{env, future::pending, time::Duration};

use clap::ValueEnum;
use deadpool_postgres::{Manager, Pool};
use futures_util::StreamExt;
use lapin::{
    Connection, ConnectionProperties,
    message::Delivery,
    options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions},
    types::FieldTable,
};
use sequential_inbox_client::{Consumer, HandlerError, HandlerFuture, Message};
use tokio::time::sleep;
use tokio_postgres::{
    NoTls, Transaction,
    types::{ToSql, Type},
};

/// The pause after an error of the database.
const PAUSE: Duration = Duration::from_millis(100);

/// How many messages are processed in one transaction, if so many have arrived.
const BATCH: u16 = 10;

/// Which functions of the inbox a consumer uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Style {
    /// `inbox_claim` or `inbox_receive`, their batches, and `inbox_fail`.
    Receive,
    /// `inbox_take`, its batch, and `inbox_record_failure`.
    Take,
    /// `inbox_put_batch`, and a worker that polls.
    Put,
}

/// A consumer and its connections. Without a style, it bypasses the inbox.
struct Service {
    style: Option<Style>,
    consumer: Consumer,
    pool: Pool,
}

/// Processes the messages of a queue. Prints the id of each delivery.
pub async fn consume(queue: &str, style: Option<Style>) -> Result<(), HandlerError> {
    // The customers have several queues.
    let consumer = match (style, queue.trim_end_matches(char::is_numeric)) {
        (Some(Style::Receive), "plain") => Consumer::plain(queue),
        (Some(Style::Receive), name) => Consumer::sequence(name),
        (_, name) => Consumer::new(name),
    };
    let service = Service {
        style,
        consumer: consumer
            .give_up_after(3)
            .retry_after(PAUSE)
            .poll_interval(5 * PAUSE)
            .lease(Duration::from_secs(2)),
        pool: Pool::builder(Manager::new(env::var("DATABASE")?.parse()?, NoTls)).build()?,
    };
    tokio::select! {
        result = service.read_queue(queue) => result,
        result = service.process_stored() => result,
    }
}

impl Service {
    async fn read_queue(&self, queue: &str) -> Result<(), HandlerError> {
        let broker =
            Connection::connect(&env::var("BROKER")?, ConnectionProperties::default()).await?;
        let channel = broker.create_channel().await?;
        let prefetched = if queue.starts_with("customer") {
            3 * BATCH
        } else {
            BATCH
        };
        channel
            .basic_qos(prefetched, BasicQosOptions::default())
            .await?;
        let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
        let mut deliveries = channel
            .basic_consume(queue.into(), "".into(), options, arguments)
            .await?
            .ready_chunks(BATCH.into());
        while let Some(batch) = deliveries.next().await {
            let batch: Vec<Delivery> = batch.into_iter().collect::<Result<_, _>>()?;
            let at_once = if fastrand::u8(..3) == 0 { 1 } else { BATCH };
            for part in batch.chunks(at_once.into()) {
                self.deliver(part).await?;
            }
        }
        Err("the queue was deleted".into())
    }

    /// Tries until the messages are processed or stored, and acknowledges them.
    async fn deliver(&self, batch: &[Delivery]) -> Result<(), HandlerError> {
        let mut messages = batch.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        for message in &messages {
            println!("{}", message.id);
        }
        while !messages.is_empty() {
            if let Err(error) = self.process(&mut messages).await {
                eprintln!("{}: {error}", messages[0].id);
                sleep(PAUSE).await;
            }
        }
        if let Some(last) = batch.last() {
            last.ack(BasicAckOptions { multiple: true }).await?;
        }
        Ok(())
    }

    /// Keeps the messages that must be processed again.
    async fn process(&self, messages: &mut Vec<Message<'_>>) -> Result<(), HandlerError> {
        let mut client = self.pool.get().await?;
        let results = match (self.style, &messages[..]) {
            (None, all) => {
                let transaction = client.transaction().await?;
                for message in all {
                    // A failure does not matter here.
                    let _ = handle(&transaction, message).await;
                }
                transaction.commit().await?;
                Vec::new()
            }
            (Some(Style::Put), all) => {
                self.consumer.put_batch(&mut client, all).await?;
                Vec::new()
            }
            (_, [message]) => vec![self.consumer.process(&mut client, message, handle).await],
            (_, all) => {
                self.consumer
                    .process_batch(&mut client, all, handle_all)
                    .await
            }
        };
        let mut results = results.into_iter();
        let mut first_error = None;
        messages.retain(|_| match results.next() {
            Some(Err(error)) if !error.is_stored() => {
                first_error.get_or_insert(error);
                true
            }
            _ => false,
        });
        first_error.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Processes stored messages for ever.
    async fn process_stored(&self) -> Result<(), HandlerError> {
        match self.style {
            None => pending().await,
            Some(Style::Put) => {
                self.consumer.work(|| self.pool.get(), 2, handle).await?;
                Err("the worker has stopped".into())
            }
            Some(_) => loop {
                if let Err(error) = self.sweep().await {
                    eprintln!("sweep: {error}");
                }
                sleep(5 * PAUSE).await;
            },
        }
    }

    async fn sweep(&self) -> Result<(), HandlerError> {
        let mut client = self.pool.get().await?;
        if fastrand::bool() {
            self.consumer.sweep(&mut client, handle).await?;
        } else {
            self.consumer.sweep_batch(&mut client, handle_all).await?;
        }
        Ok(())
    }
}

/// Returns the message of a delivery. Its id is described at [`Sent`](crate::publisher::Sent).
fn read(delivery: &Delivery) -> Result<Message<'_>, HandlerError> {
    let id = delivery.properties.message_id().as_ref();
    let (id, payload) = (id.ok_or("no id")?.as_str(), &*delivery.data);
    let (message_type, context) = id.rsplit_once('/').ok_or("not an id")?;
    let message = Message::new(message_type, id, payload).context(context);
    Ok(match message_type.split_once('/') {
        Some(("plain", _)) => Message::new(message_type, id, payload),
        Some(("accounts", position)) => message.position(position.parse()?),
        Some((queue, _)) if queue.starts_with("customer") => {
            Message::new("customer", id, payload).context(context)
        }
        _ => message,
    })
}

fn handle_all<'t>(tx: &'t Transaction<'t>, messages: &'t [&'t Message<'_>]) -> HandlerFuture<'t> {
    Box::pin(async move {
        for message in messages {
            // If the handler does not name the message, the batch is halved.
            match handle(tx, message).await {
                Err(error) if &*message.payload != b"busy" && fastrand::bool() => {
                    return Err(message.failed(error));
                }
                result => result?,
            }
        }
        Ok(())
    })
}

/// Writes the effect of a message, and which effects of the same context it could see. Fails after
/// that, so that there is something to roll back.
fn handle<'t>(tx: &'t Transaction<'t>, message: &'t Message<'_>) -> HandlerFuture<'t> {
    Box::pin(async move {
        let sql = match &*message.message_type {
            "customer" => {
                "INSERT INTO step (id, customer, earlier)
                 SELECT $1, $2, count(*) FROM step WHERE customer = $2"
            }
            _ => {
                "INSERT INTO effect (id, context, seen)
                 SELECT $1, $2, coalesce(array_agg(id), '{}') FROM effect WHERE context = $2"
            }
        };
        let context = message.id.rsplit('/').next();
        let values: [(&(dyn ToSql + Sync), Type); 2] =
            [(&message.id, Type::TEXT), (&context, Type::TEXT)];
        tx.query_typed(sql, &values).await?;
        match &*message.payload {
            b"good" => Ok(()),
            b"flaky" if fastrand::bool() => Ok(()),
            b"busy" if fastrand::u8(..4) == 0 => Ok(()),
            b"busy" => Err(message.postponed(PAUSE)),
            b"sturdy" if fastrand::u8(..100) > 0 => Ok(()),
            b"held" if tx.query_one("SELECT is_open FROM gate", &[]).await?.get(0) => Ok(()),
            _ => Err("it fails on purpose".into()),
        }
    })
}
