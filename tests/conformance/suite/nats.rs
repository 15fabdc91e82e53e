//! A real NATS server, and enough of its protocol to publish to JetStream.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::Command,
};

use inbox_test_support::wait_for;
use tempfile::TempDir;

use crate::{
    message::Message,
    process::{PATIENCE, Process},
};

pub struct Nats {
    address: String,
    _server: Process,
    _folder: TempDir,
}

impl Nats {
    pub fn start() -> Self {
        let folder = TempDir::new().unwrap();
        let arguments = "--jetstream --addr 127.0.0.1 --port -1 --store_dir . --log log".split(' ');
        let server = Process::start(
            Command::new("nats-server")
                .args(arguments)
                .current_dir(&folder),
        );
        let address = wait_for("nats-server to listen", || {
            let log = fs::read_to_string(folder.path().join("log")).ok()?;
            let (_, rest) = log.split_once("Listening for client connections on ")?;
            Some(rest.split_once('\n')?.0.to_owned())
        });
        Self {
            address,
            _server: server,
            _folder: folder,
        }
    }

    pub fn url(&self) -> String {
        format!("nats://{}", self.address)
    }

    /// Creates a stream for the subject of the same name.
    pub fn create_stream(&self, name: &str) {
        let config = format!(r#"{{"name": "{name}"}}"#);
        let answer = self.request(
            &format!("$JS.API.STREAM.CREATE.{name}"),
            b"",
            config.as_bytes(),
        );
        assert!(answer.contains("\"created\""), "{answer}");
    }

    /// Waits until a service has created its stream, and then its consumer. The stream alone is not enough:
    /// nats-server 2.9.10 reports it a moment before it accepts messages, and drops those without an answer.
    pub fn wait_for_consumer(&self, stream: &str, name: &str) {
        let subject = format!("$JS.API.CONSUMER.INFO.{stream}.{name}");
        wait_for("the consumer", || {
            let answer = self.request(&subject, b"", b"");
            answer.contains("\"created\"").then_some(())
        });
    }

    pub fn publish(&self, subject: &str, message: &Message) {
        let position = message.position.map(|it| it.to_string());
        let fields = [
            ("Id", &message.id),
            ("Key", &message.context),
            ("Type", &message.kind),
            ("Position", &position),
        ];
        let headers: String = fields
            .iter()
            .filter_map(|(name, value)| Some(format!("Event-{name}: {}\r\n", value.as_ref()?)))
            .collect();
        let payload = message.payload.as_deref().unwrap();
        self.publish_bytes(subject, headers.as_bytes(), payload);
    }

    pub fn publish_bytes(&self, subject: &str, headers: &[u8], payload: &[u8]) {
        let answer = self.request(subject, headers, payload);
        assert!(!answer.contains("\"error\""), "{answer}");
    }

    /// Returns the answer, which is one line of JSON.
    fn request(&self, subject: &str, headers: &[u8], body: &[u8]) -> String {
        let mut socket = TcpStream::connect(&self.address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let headers = [b"NATS/1.0\r\n", headers, b"\r\n"].concat();
        let head = format!(
            "CONNECT {{\"headers\": true}}\r\nSUB answer 1\r\nHPUB {subject} answer {} {}\r\n",
            headers.len(),
            headers.len() + body.len(),
        );
        socket
            .write_all(&[head.as_bytes(), &headers, body, b"\r\n"].concat())
            .unwrap();
        let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
        lines.find(|line| line.starts_with('{')).expect("an answer")
    }
}
