//! A TCP proxy that puts the server a millisecond away.
//!
//! It shares the cores with what is measured, so two threads serve all connections. One reads, and forwards the responses.
//! The other delays the requests, because tokio's timers are only precise to a millisecond.

use std::{
    io,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, tcp::OwnedWriteHalf},
    runtime::{self, Handle, Runtime},
    sync::Mutex,
};

const DELAY: Duration = Duration::from_millis(1);

/// It relays until it is dropped.
pub(crate) struct Link {
    pub(crate) port: u16,
    _runtime: Runtime,
}

/// Several can be in transit at the same time, as on a real network.
struct Request {
    arrival: Instant,
    bytes: Vec<u8>,
    server: Arc<Mutex<OwnedWriteHalf>>,
}

impl Link {
    pub(crate) fn to(server_port: u16) -> io::Result<Self> {
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_io()
            .build()?;
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", 0)))?;
        let port = listener.local_addr()?.port();
        let (requests, in_transit) = mpsc::channel();
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, server_port, requests.clone()));
            }
        });
        let handle = runtime.handle().clone();
        thread::spawn(move || deliver(in_transit, &handle));
        Ok(Self {
            port,
            _runtime: runtime,
        })
    }
}

async fn relay(
    client: TcpStream,
    server_port: u16,
    requests: mpsc::Sender<Request>,
) -> anyhow::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", server_port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, to_server) = server.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
    let to_server = Arc::new(Mutex::new(to_server));
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = from_client.read(&mut buffer).await? {
        requests.send(Request {
            arrival: Instant::now() + DELAY,
            bytes: buffer[..length].to_vec(),
            server: Arc::clone(&to_server),
        })?;
    }
    Ok(())
}

fn deliver(in_transit: mpsc::Receiver<Request>, runtime: &Handle) {
    for Request {
        arrival,
        bytes,
        server,
    } in in_transit
    {
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        // If the server has closed the connection, the client learns that from its next read.
        let _ = runtime.block_on(server.blocking_lock().write_all(&bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{self, Read, Write},
        net::{TcpListener, TcpStream},
        time::Instant,
    };

    use super::{DELAY, Link};

    #[test]
    fn a_request_is_delayed_and_arrives_before_the_end_of_its_connection() -> io::Result<()> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let link = Link::to(listener.local_addr()?.port())?;
        let mut client = TcpStream::connect(("127.0.0.1", link.port))?;
        let (mut server, _) = listener.accept()?;
        server.write_all(b"a")?;
        client.read_exact(&mut [0])?;
        let sent = Instant::now();
        client.write_all(b"q")?;
        drop(client);
        assert_eq!(io::read_to_string(server)?, "q");
        assert!(sent.elapsed() >= DELAY);
        Ok(())
    }
}
