//! A proxy that counts the traffic to the server, and can hold an answer back.

use std::{
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use bb8_postgres::PostgresConnectionManager;
use deadpool_postgres::{Manager, Pool};
use inbox_test_support::cluster;
use sqlx::{
    PgPool,
    postgres::{PgPoolOptions, PgSslMode},
};
use tokio::{
    io::{self, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::oneshot,
    time::sleep,
};
use tokio_postgres::{Config, NoTls};

use crate::{drivers::sqlx_options, setting::Inbox};

pub type Bb8 = bb8::Pool<PostgresConnectionManager<NoTls>>;

#[derive(Default)]
pub struct Traffic {
    /// The answered requests. ROLLBACK does not count, because the client does not wait for it.
    pub requests: usize,
    /// How often a client has spoken after the server. The start of the first login does not count.
    pub round_trips: usize,
    /// The statements that have succeeded.
    pub statements: usize,
    pub sent_bytes: usize,
    pub rollbacks: usize,
}

/// An answer that the proxy holds. Sending passes it on, and dropping this cuts its connection.
pub type Held = oneshot::Sender<()>;

#[derive(Default)]
struct State {
    traffic: Traffic,
    has_answered: bool,
    /// How many answers were complete, including that of a login.
    answers: usize,
    delay: Duration,
    hold: Option<(Moment, oneshot::Sender<Held>)>,
}

#[derive(PartialEq)]
enum Moment {
    RoundTrip(usize),
    Answer(usize),
}

pub struct Proxy<'i> {
    inbox: &'i Inbox,
    port: u16,
    state: Arc<Mutex<State>>,
}

impl<'i> Proxy<'i> {
    pub async fn start(inbox: &'i Inbox) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, state) = (listener.local_addr().unwrap().port(), Arc::default());
        let shared = Arc::clone(&state);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, Arc::clone(&shared)));
            }
        });
        Self { inbox, port, state }
    }

    /// Makes each answer take this long, so that the client has sent all that it can before the next one arrives.
    pub async fn with_delay(inbox: &'i Inbox, delay: Duration) -> Self {
        let proxy = Self::start(inbox).await;
        proxy.state.lock().unwrap().delay = delay;
        proxy
    }

    /// Returns the traffic since the last call.
    pub fn traffic(&self) -> Traffic {
        mem::take(&mut self.state.lock().unwrap().traffic)
    }

    /// Holds the answer of this round trip when it comes.
    pub fn hold(&self, round_trip: usize) -> oneshot::Receiver<Held> {
        self.hold_at(Moment::RoundTrip(round_trip))
    }

    /// Holds what follows so many answers. A round trip has several if the client does not wait for each.
    pub fn hold_answer(&self, number: usize) -> oneshot::Receiver<Held> {
        self.hold_at(Moment::Answer(number))
    }

    fn hold_at(&self, moment: Moment) -> oneshot::Receiver<Held> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().unwrap().hold = Some((moment, sender));
        receiver
    }

    pub fn config(&self) -> Config {
        let direct: Config = self.inbox.database().dsn().parse().unwrap();
        let mut config = Config::new();
        config
            .host("127.0.0.1")
            .port(self.port)
            .user(direct.get_user().unwrap())
            .dbname(self.inbox.database().name());
        config
    }

    /// Returns a pool of one connection, as do the next two.
    pub fn deadpool(&self) -> Pool {
        Pool::builder(Manager::new(self.config(), NoTls))
            .max_size(1)
            .build()
            .unwrap()
    }

    pub fn bb8(&self) -> Bb8 {
        Bb8::builder()
            .max_size(1)
            .test_on_check_out(false)
            .build_unchecked(PostgresConnectionManager::new(self.config(), NoTls))
    }

    pub fn sqlx_pool(&self) -> PgPool {
        let options = sqlx_options(self.inbox)
            .host("127.0.0.1")
            .port(self.port)
            .ssl_mode(PgSslMode::Disable);
        PgPoolOptions::new()
            .max_connections(1)
            .test_before_acquire(false)
            .connect_lazy_with(options)
    }
}

async fn relay(mut client: TcpStream, state: Arc<Mutex<State>>) -> io::Result<()> {
    let mut server = TcpStream::connect((cluster().host(), cluster().port())).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::select! {
        result = relay_requests(from_client, to_server, &state) => result,
        result = relay_answers(from_server, to_client, &state) => result,
    }
}

async fn relay_requests(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    state: &Mutex<State>,
) -> io::Result<()> {
    let mut bytes = [0; 8192];
    while let length @ 1.. = from.read(&mut bytes).await? {
        {
            let state = &mut *state.lock().unwrap();
            state.traffic.round_trips += usize::from(mem::take(&mut state.has_answered));
            state.traffic.sent_bytes += length;
        }
        to.write_all(&bytes[..length]).await?;
    }
    Ok(())
}

async fn relay_answers(
    from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    state: &Mutex<State>,
) -> io::Result<()> {
    const COMMAND_COMPLETE: u8 = b'C';
    const READY_FOR_QUERY: u8 = b'Z';
    let (mut from, mut is_rollback) = (BufReader::new(from), false);
    loop {
        let (kind, length) = (from.read_u8().await?, from.read_u32().await?);
        let mut body = vec![0; length as usize - 4];
        from.read_exact(&mut body).await?;
        let (hold, delay) = {
            let state = &mut *state.lock().unwrap();
            state.has_answered = true;
            state.traffic.statements += usize::from(kind == COMMAND_COMPLETE);
            state.traffic.requests += usize::from(kind == READY_FOR_QUERY && !is_rollback);
            state.traffic.rollbacks += usize::from(kind == READY_FOR_QUERY && is_rollback);
            let now = [
                Moment::RoundTrip(state.traffic.round_trips),
                Moment::Answer(state.answers),
            ];
            state.answers += usize::from(kind == READY_FOR_QUERY);
            (state.hold.take_if(|it| now.contains(&it.0)), state.delay)
        };
        is_rollback = body == b"ROLLBACK\0";
        if let Some((_, test)) = hold {
            let (held, passed) = oneshot::channel();
            if test.send(held).is_ok() && passed.await.is_err() {
                return Ok(());
            }
        }
        to.write_all(&[&[kind][..], &length.to_be_bytes(), &body].concat())
            .await?;
        if kind == READY_FOR_QUERY && !delay.is_zero() {
            sleep(delay).await;
        }
    }
}
