//! The versions of a service that books the events of orders, with the Rust client and before it.

use std::{
    error::Error,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use sequential_inbox_client::{Inbox, Message, Permanent, consumer::Consumer};
use sqlx::{PgConnection, PgPool};

use super::{page::block, topic::Event};

pub const BOOKING: &str = "CREATE TABLE booking (n serial, id text, sent_at timestamptz, booked_at timestamptz, is_wrong boolean)";

const REPLAY_PREFIX: &str = "replay-1:";

#[derive(Clone, PartialEq)]
pub enum Feature {
    /// Does without the client. A message is new if this query returns true for its id, type and context.
    ByHand(&'static str),
    /// The handler deduplicates with the table `processed`.
    Guard,
    Contexts,
    /// The handler knows the type `order.packed`.
    Packing,
    /// The handler makes wrong bookings.
    Bug,
    /// The handler books nothing.
    SilentBug,
    /// All events of an order have its number as their id.
    SharedIds,
    /// The events that were sent in this period get new ids.
    Replay(RangeInclusive<i64>),
}

/// What a test controls for all handlers.
#[derive(Default)]
pub struct World {
    /// In seconds. It advances with each event that is sent.
    pub clock: AtomicI64,
    pub handlers_fail: AtomicBool,
}

#[derive(Clone)]
struct State {
    features: Vec<Feature>,
    world: Arc<World>,
}

async fn book(
    db: &mut PgConnection,
    message: &Message<'_>,
    state: State,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let has = |feature| state.features.contains(&feature);
    if has(Feature::Guard) {
        let guard = sqlx::query(block("begins with this guard")).bind("order");
        let guard = guard.bind(&*message.id).bind(&*message.message_type);
        let guard = guard
            .bind(message.context.as_deref())
            .bind(message.position);
        if guard.execute(&mut *db).await?.rows_affected() == 0 {
            return Ok(());
        }
    }
    if state.world.handlers_fail.load(Relaxed) {
        return Err("the bank is down".into());
    }
    if message.message_type == "order.packed" && !has(Feature::Packing) {
        return Err(Permanent::new("unknown type").into());
    }
    if has(Feature::SilentBug) {
        return Ok(());
    }
    let event = if has(Feature::SharedIds) {
        &format!("{}/{}", message.id, message.message_type)
    } else {
        message.id.trim_start_matches(REPLAY_PREFIX)
    };
    let sent_at: i64 = str::from_utf8(&message.payload)?.parse()?;
    sqlx::query("INSERT INTO booking VALUES (DEFAULT, $1, to_timestamp($2), to_timestamp($3), $4)")
        .bind(event)
        .bind(sent_at)
        .bind(state.world.clock.load(Relaxed))
        .bind(has(Feature::Bug))
        .execute(db)
        .await?;
    Ok(())
}

pub struct Process {
    state: State,
    pool: PgPool,
    consumer: Consumer<PgPool>,
}

impl Process {
    pub fn start(features: &[Feature], pool: PgPool, world: Arc<World>) -> Self {
        let features = features.to_vec();
        let state = State { features, world };
        let consumer = Inbox::new(pool.clone())
            .schema("public")
            .consumer("order", book, state.clone())
            .backoff(Duration::from_hours(24)); // a failure stays stored until a step drains it
        Self {
            state,
            pool,
            consumer,
        }
    }

    fn claim_by_hand(&self) -> Option<&'static str> {
        self.state.features.iter().find_map(|it| match it {
            Feature::ByHand(claim) => Some(*claim),
            _ => None,
        })
    }

    pub fn has_client(&self) -> bool {
        self.claim_by_hand().is_none()
    }

    pub async fn receive(&self, event: &Event) {
        let payload = event.sent_at.to_string();
        let mut message = Message::new(event.kind, event.id(), payload.as_bytes());
        for feature in &self.state.features {
            match feature {
                Feature::Contexts => {
                    message = message.context(&event.order).position(event.position)
                }
                Feature::SharedIds => message.id = event.order.as_str().into(),
                Feature::Replay(period) if period.contains(&event.sent_at) => {
                    message.id = format!("{REPLAY_PREFIX}{}", message.id).into();
                }
                _ => {}
            }
        }
        if let Some(claim) = self.claim_by_hand() {
            let mut transaction = self.pool.begin().await.unwrap();
            let claim = sqlx::query_scalar(claim)
                .bind(event.id())
                .bind(event.kind)
                .bind(&event.order);
            if claim.fetch_one(&mut *transaction).await.unwrap() {
                book(&mut transaction, &message, self.state.clone())
                    .await
                    .unwrap();
            }
            transaction.commit().await.unwrap();
        } else {
            self.consumer.process(&message).await.unwrap();
        }
    }

    /// Runs stored messages until none is due.
    pub async fn work(&self) {
        while let [message] = &self.consumer.poll(1).await.unwrap()[..] {
            self.consumer.process(message).await.unwrap();
        }
    }
}
