//! Counts the traffic, holds an answer back, and garbles a request.

use std::{
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::sleep};

use crate::relay::{Filter, Flow, Framing, Output, Proxy, READY_FOR_QUERY};

const COMMAND_COMPLETE: u8 = b'C';

/// What has passed a [`Meter`], on all its connections.
#[derive(Debug, Default)]
pub struct Traffic {
    /// The answered requests. ROLLBACK does not count, because the client does not wait for it.
    pub requests: usize,
    /// How often a client has spoken after the server. The start of the first login does not count.
    pub round_trips: usize,
    /// The statements that have succeeded.
    pub statements: usize,
    /// The bytes that clients have sent.
    pub sent_bytes: usize,
    /// The answered requests that end with ROLLBACK.
    pub rollbacks: usize,
}

/// An answer that the proxy holds. Sending passes it on, and dropping this cuts its connection.
pub type Held = oneshot::Sender<()>;

/// A proxy that counts the traffic, and can hold an answer back.
#[derive(Debug)]
pub struct Meter {
    proxy: Proxy,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    traffic: Traffic,
    has_answered: bool,
    /// How many answers were complete, including that of a login.
    answers: usize,
    hold: Option<(Moment, oneshot::Sender<Held>)>,
    to_garble: Option<&'static str>,
}

#[derive(Debug, PartialEq)]
enum Moment {
    RoundTrip(usize),
    Answer(usize),
}

impl Meter {
    /// Starts the proxy. It waits for `pause` after each answer, so that the client has sent all that it can before the
    /// next one arrives.
    pub fn start(server_port: u16, pause: Duration) -> io::Result<Self> {
        let state = Arc::default();
        let shared = Arc::clone(&state);
        let proxy = Proxy::start(server_port, move || Metering {
            state: Arc::clone(&shared),
            pause,
            has_rolled_back: AtomicBool::new(false),
        })?;
        Ok(Self { proxy, state })
    }

    /// Returns the port on 127.0.0.1 for clients.
    pub fn port(&self) -> u16 {
        self.proxy.port()
    }

    /// Returns the traffic since the last call.
    pub fn traffic(&self) -> Traffic {
        mem::take(&mut self.state.lock().traffic)
    }

    /// Holds the answer of this round trip when it comes.
    pub fn hold(&self, round_trip: usize) -> oneshot::Receiver<Held> {
        self.hold_at(Moment::RoundTrip(round_trip))
    }

    /// Holds what follows so many answers. A round trip has several if the client does not wait for each.
    pub fn hold_answer(&self, number: usize) -> oneshot::Receiver<Held> {
        self.hold_at(Moment::Answer(number))
    }

    /// Changes the first letter of this text when a client next sends it, so that the server finds a syntax error.
    pub fn garble(&self, text: &'static str) {
        self.state.lock().to_garble = Some(text);
    }

    fn hold_at(&self, moment: Moment) -> oneshot::Receiver<Held> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().hold = Some((moment, sender));
        receiver
    }
}

impl State {
    /// Counts a message of the server. Returns the test that waits for it, if there is one.
    fn count(&mut self, kind: u8, follows_rollback: bool) -> Option<oneshot::Sender<Held>> {
        self.has_answered = true;
        self.traffic.statements += usize::from(kind == COMMAND_COMPLETE);
        self.traffic.requests += usize::from(kind == READY_FOR_QUERY && !follows_rollback);
        self.traffic.rollbacks += usize::from(kind == READY_FOR_QUERY && follows_rollback);
        let now = [
            Moment::RoundTrip(self.traffic.round_trips),
            Moment::Answer(self.answers),
        ];
        self.answers += usize::from(kind == READY_FOR_QUERY);
        let (_, test) = self.hold.take_if(|it| now.contains(&it.0))?;
        Some(test)
    }
}

struct Metering {
    state: Arc<Mutex<State>>,
    pause: Duration,
    /// Whether the server's last message has reported a ROLLBACK.
    has_rolled_back: AtomicBool,
}

impl Filter for Metering {
    const ANSWERS: Framing = Framing::Messages;

    async fn request(&self, bytes: &[u8], server: &Output) -> io::Result<Flow> {
        let mut bytes = bytes.to_vec();
        {
            let state = &mut *self.state.lock();
            state.traffic.round_trips += usize::from(mem::take(&mut state.has_answered));
            state.traffic.sent_bytes += bytes.len();
            let find = |text: &str| {
                bytes
                    .windows(text.len())
                    .position(|it| it == text.as_bytes())
            };
            if let Some(place) = state.to_garble.and_then(find) {
                (bytes[place], state.to_garble) = (b'_', None);
            }
        }
        server.pass(&bytes).await
    }

    async fn answer(&self, message: &[u8], client: &Output) -> io::Result<Flow> {
        let (kind, body) = (message[0], &message[5..]);
        let follows_rollback = self.has_rolled_back.swap(body == b"ROLLBACK\0", SeqCst);
        let test = self.state.lock().count(kind, follows_rollback);
        if let Some(test) = test {
            let (held, passed) = oneshot::channel();
            if test.send(held).is_ok() && passed.await.is_err() {
                return Ok(Flow::HangUp);
            }
        }
        let flow = client.pass(message).await?;
        if kind == READY_FOR_QUERY && !self.pause.is_zero() {
            sleep(self.pause).await;
        }
        Ok(flow)
    }
}
