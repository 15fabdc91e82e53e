//! A proxy on which a connection can fall silent: its server is gone, and nothing tells the client.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

#[derive(Default)]
struct State {
    connections: AtomicUsize,
    /// Of the connections with a lower number, the next one that sends something falls silent.
    doomed_below: AtomicUsize,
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

    pub fn has_silenced(&self) -> bool {
        self.state.doomed_below.load(SeqCst) == 0
    }
}

fn serve(mut client: &TcpStream, server_port: u16, number: usize, state: &State) -> io::Result<()> {
    let mut server = &TcpStream::connect(("127.0.0.1", server_port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let is_silent = &AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(move || {
            let _ = io::copy(&mut server, &mut client);
            if !is_silent.load(SeqCst) {
                let _ = client.shutdown(Shutdown::Both);
            }
        });
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let take_the_doom = |below| (number < below).then_some(0);
            if state
                .doomed_below
                .fetch_update(SeqCst, SeqCst, take_the_doom)
                .is_ok()
            {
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
