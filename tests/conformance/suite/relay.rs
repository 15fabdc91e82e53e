//! A proxy on which a connection can fall silent: its server is gone, and nothing tells the client.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

#[derive(Default)]
struct State {
    connections: AtomicUsize,
    /// Of the connections with a lower number, the next one that sends something falls silent.
    doomed_below: AtomicUsize,
    /// So does the next one that sends this text.
    doomed_text: Mutex<Option<&'static str>>,
    /// All open connections fall silent when either side sends this text.
    last_words: Mutex<Option<&'static str>>,
    /// How many connections had been opened at the last failover.
    vanished: AtomicUsize,
}

/// Removes the text if these bytes contain it.
fn take_if_sent(text: &Mutex<Option<&str>>, sent: &[u8]) -> bool {
    let is_sent = |it: &mut &str| sent.windows(it.len()).any(|part| part == it.as_bytes());
    text.lock().unwrap().take_if(is_sent).is_some()
}

impl State {
    fn has_vanished(&self, number: usize, sent: &[u8]) -> bool {
        if number >= self.vanished.load(SeqCst) && take_if_sent(&self.last_words, sent) {
            self.vanished.store(self.connections.load(SeqCst), SeqCst);
        }
        number < self.vanished.load(SeqCst)
    }

    fn take_the_doom(&self, number: usize, sent: &[u8]) -> bool {
        let is_below = |below| (number < below).then_some(0);
        self.has_vanished(number, sent)
            || take_if_sent(&self.doomed_text, sent)
            || self
                .doomed_below
                .try_update(SeqCst, SeqCst, is_below)
                .is_ok()
    }
}

pub struct Relay {
    pub port: u16,
    state: Arc<State>,
}

impl Relay {
    /// It runs until the suite ends.
    pub fn start(server_port: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let relay = Self {
            port: listener.local_addr().unwrap().port(),
            state: Arc::default(),
        };
        let state = relay.state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = state.clone();
                let number = state.connections.fetch_add(1, SeqCst);
                thread::spawn(move || serve(&client, server_port, number, &state));
            }
        });
        relay
    }

    /// Silences the next of the open connections that the client uses. New ones work.
    pub fn silence_one(&self) {
        let open = self.state.connections.load(SeqCst);
        self.state.doomed_below.store(open, SeqCst);
    }

    /// Silences the next connection that sends this text, before the server gets it.
    pub fn silence_at(&self, text: &'static str) {
        *self.state.doomed_text.lock().unwrap() = Some(text);
    }

    /// Silences all open connections when either side sends this text, which does not arrive. New ones work.
    pub fn fail_over_at(&self, text: &'static str) {
        *self.state.last_words.lock().unwrap() = Some(text);
    }

    pub fn has_silenced(&self) -> bool {
        self.state.doomed_below.load(SeqCst) == 0
            && self.state.doomed_text.lock().unwrap().is_none()
            && self.state.last_words.lock().unwrap().is_none()
    }
}

fn serve(mut client: &TcpStream, server_port: u16, number: usize, state: &State) -> io::Result<()> {
    let mut server = &TcpStream::connect(("127.0.0.1", server_port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let is_silent = &AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = [0; 8192];
            while let Ok(length @ 1..) = server.read(&mut buffer) {
                let answer = &buffer[..length];
                if state.has_vanished(number, answer) {
                    // The new primary has none of this session's locks.
                    let _ = server.shutdown(Shutdown::Both);
                    return;
                }
                if client.write_all(answer).is_err() {
                    break;
                }
            }
            if !is_silent.load(SeqCst) {
                let _ = client.shutdown(Shutdown::Both);
            }
        });
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            if state.take_the_doom(number, &buffer[..length]) {
                is_silent.store(true, SeqCst);
                server.shutdown(Shutdown::Both)?;
                return io::copy(&mut client, &mut io::sink()).map(drop);
            }
            if server.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        server.shutdown(Shutdown::Both)
    })
}
