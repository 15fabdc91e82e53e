//! A TCP proxy that puts the server a millisecond away, and counts round trips.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

const DELAY: Duration = Duration::from_millis(1);

/// It accepts connections until the program ends.
pub(crate) struct Link {
    pub(crate) port: u16,
    round_trips: Arc<AtomicU64>,
}

impl Link {
    pub(crate) fn to(server_port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let port = listener.local_addr()?.port();
        let round_trips = Arc::default();
        let counter = Arc::clone(&round_trips);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let counter = Arc::clone(&counter);
                thread::spawn(move || relay(&client, server_port, &counter));
            }
        });
        Ok(Self { port, round_trips })
    }

    /// Counts the requests that followed a response. Pipelined requests count once.
    pub(crate) fn round_trips(&self) -> u64 {
        self.round_trips.load(SeqCst)
    }
}

fn relay(client: &TcpStream, server_port: u16, round_trips: &AtomicU64) -> io::Result<()> {
    let mut server = &TcpStream::connect(("127.0.0.1", server_port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let is_answered = &AtomicBool::new(true);
    // The queue lets pipelined requests travel at the same time, as on a real network.
    let (send, in_transit) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            read_until_closed(client, |request| {
                round_trips.fetch_add(is_answered.swap(false, SeqCst).into(), SeqCst);
                send.send((Instant::now() + DELAY, request.to_vec()))
                    .is_ok()
            });
        });
        scope.spawn(move || {
            read_until_closed(server, |response| {
                is_answered.store(true, SeqCst);
                { client }.write_all(response).is_ok()
            });
            client.shutdown(Shutdown::Both)
        });
        for (arrival, request) in in_transit {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            server.write_all(&request)?;
        }
        server.shutdown(Shutdown::Both)
    })
}

fn read_until_closed(mut from: &TcpStream, mut forward: impl FnMut(&[u8]) -> bool) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer)
        && forward(&buffer[..length])
    {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipelined_requests_are_one_delayed_round_trip() -> io::Result<()> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let link = Link::to(listener.local_addr()?.port())?;
        let mut client = TcpStream::connect(("127.0.0.1", link.port))?;
        let (mut server, _) = listener.accept()?;
        for round_trips in 1..=3 {
            for _ in 0..2 {
                let sent = Instant::now();
                client.write_all(b"q")?;
                server.read_exact(&mut [0])?;
                assert!(sent.elapsed() >= DELAY);
            }
            server.write_all(b"a")?;
            client.read_exact(&mut [0])?;
            assert_eq!(link.round_trips(), round_trips);
        }
        Ok(())
    }
}
