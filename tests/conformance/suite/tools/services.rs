//! The runnable examples, unchanged and without a driver.

use std::{
    fs,
    io::{self, Write},
    net::TcpStream,
    os::unix::fs::symlink,
    path::Path,
    process::Command,
};

use hmac::{Hmac, KeyInit, Mac};
use inbox_test_support::{Database, wait_for};
use sha2::Sha256;
use tempfile::TempDir;
use throwaway_broker::awkward::{self, CUT_EMOJI, Input, Value};

use crate::{
    driver::{built, python, service},
    message::{Message, steps},
    nats::Nats,
    process::{PATIENCE, Process},
    server::{EDITIONS, server_log},
};

const SECRET: &str = "secret";

fn wait_until(database: &Database, condition: &str) {
    let mut observer = database.observer();
    let query = format!("SELECT WHERE {condition}");
    wait_for(condition, || observer.query_opt(&query, &[]).unwrap());
}

fn expect_ledger(database: &Database, ids: &[&str]) {
    wait_until(
        database,
        &format!("(SELECT count(*) FROM ledger) >= {}", ids.len()),
    );
    let ledger = "SELECT array_agg(message_id ORDER BY entry) FROM ledger";
    assert_eq!(database.value::<Vec<String>>(ledger), ids);
}

/// Waits for the message `last`, which was sent after the inputs, and checks what has become of them.
fn expect_outcomes(database: &Database, sent: &[Input]) {
    wait_until(
        database,
        "EXISTS (SELECT FROM ledger WHERE message_id = 'last')
         AND NOT EXISTS (SELECT FROM inbox.inbox_messages WHERE status <> 'dead')",
    );
    let effects = r#"SELECT ARRAY(SELECT concat(message_id, ': ', context) COLLATE "C"
                     FROM ledger WHERE message_id <> 'last' ORDER BY 1)"#;
    assert_eq!(
        database.value::<Vec<String>>(effects),
        awkward::effects(sent)
    );
    let dead = "SELECT count(*) FROM inbox.inbox_dead_letters";
    assert_eq!(database.value::<i64>(dead), awkward::dead_letters(sent));
}

/// Makes the inbox unusable until the service's call of this function has failed. A revoked privilege would not do,
/// because that stops the workers for good.
fn outage(database: &Database, function: &str, meanwhile: impl FnOnce()) {
    let calls =
        "FROM pg_proc WHERE proname IN ('inbox_poll', 'inbox_take', 'inbox_put', 'inbox_postpone')";
    let [working, failing] = [
        "pg_get_functiondef(oid)",
        "format($$CREATE OR REPLACE FUNCTION inbox.%1$s(%2$s) RETURNS %3$s LANGUAGE plpgsql
                      AS 'BEGIN RAISE io_error USING MESSAGE = ''%1$s is out of order''; END'$$,
                proname, pg_get_function_arguments(oid), pg_get_function_result(oid))",
    ]
    .map(|it| database.value::<String>(&format!("SELECT string_agg({it}, ';') {calls}")));
    database.execute(&failing);
    meanwhile();
    let refusal = format!("{function} is out of order");
    wait_for(&refusal, || {
        server_log(database)
            .into_iter()
            .find(|line| line.ends_with(&refusal))
    });
    database.execute(&working);
}

#[test]
fn the_jetstream_service_keeps_a_message_until_the_database_accepts_it() {
    for edition in EDITIONS {
        let (database, nats) = (edition.database(), Nats::start());
        let mut service =
            Process::start(python(&database, "nats_consumer").env("NATS_URL", nats.url()));
        nats.wait_for_consumer("events", "billing");
        outage(&database, "inbox_poll", || ());
        outage(&database, "inbox_take", || {
            for step in [0, 1, 0, 2] {
                nats.publish("events.billing", &steps("billing", "a")[step]);
            }
        });
        expect_ledger(&database, &["a/1", "a/2", "a/3"]);
        database.execute("SELECT inbox.inbox_put('billing', 'stored', 'a', NULL)");
        expect_ledger(&database, &["a/1", "a/2", "a/3", "stored"]);
        let without_id = Message {
            id: None,
            ..steps("billing", "b")[0].clone()
        };
        nats.publish("events.billing", &without_id);
        wait_until(
            &database,
            "EXISTS (SELECT FROM inbox.sequenced_message WHERE headers ->> 'Event-Key' = 'b')",
        );
        service.signal("TERM");
        assert!(service.succeeds());
    }
}

#[test]
fn the_jetstream_service_reads_awkward_inputs() {
    let (database, nats) = (EDITIONS[0].database(), Nats::start());
    let _service = Process::start(python(&database, "nats_consumer").env("NATS_URL", nats.url()));
    nats.wait_for_consumer("events", "billing");
    let inputs = awkward::inputs();
    for input in &inputs {
        let lines = fields(input, "Event-Id", "Event-Key").flat_map(|(name, value)| {
            let value = value.bytes().unwrap_or_default();
            [name.as_bytes(), b": ", &value, b"\r\n"].concat()
        });
        nats.publish_bytes("events.billing", &lines.collect::<Vec<_>>(), b"{}");
    }
    nats.publish_bytes("events.billing", b"Event-Id: last\r\n", b"{}");
    expect_outcomes(&database, &inputs);

    // These have no id, and differ only in their subject.
    for subject in ["events.a", "events.b"] {
        nats.publish_bytes(subject, b"Status: twin\r\n", b"{}");
    }
    wait_until(
        &database,
        "(SELECT count(*) FROM inbox.sequenced_message WHERE headers ->> 'Status' = 'twin') = 2",
    );
}

/// Returns the input's ids and key under these names, and its headers.
fn fields(
    input: &Input,
    id: &'static str,
    key: &'static str,
) -> impl Iterator<Item = (&'static str, Value)> {
    let ids = input.ids.iter().map(move |it| (id, Value::Bytes(it)));
    ids.chain(input.key.map(|it| (key, it)))
        .chain(input.headers.clone())
}

/// Returns `None` for binary data, which JSON cannot carry.
fn json(value: Value) -> Option<String> {
    Some(match value {
        Value::Null => "null".into(),
        Value::Number(number) => number.to_string(),
        Value::Bytes(CUT_EMOJI) => r#""\ud83d""#.into(),
        Value::Bytes(bytes) => {
            let units = str::from_utf8(bytes).ok()?.encode_utf16();
            let escaped: String = units.map(|it| format!(r"\u{it:04x}")).collect();
            format!(r#""{escaped}""#)
        }
    })
}

fn signature(secret: &str, body: &[u8]) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    hex::encode(mac.chain_update(body).finalize().into_bytes())
}

struct Webhook {
    address: String,
    _server: Process,
    _workers: [Process; 2],
}

impl Webhook {
    fn start(database: &Database) -> Self {
        let settings = [("PORT", "0"), ("WEBHOOK_SECRET", SECRET)];
        let service = Process::start(python(database, "webhook").arg("serve").envs(settings));
        let address = service.read_line().unwrap().replace("listening on ", "");
        Self {
            address,
            _server: service,
            _workers: [(); 2].map(|()| Process::start(python(database, "webhook").arg("work"))),
        }
    }

    /// Returns the status.
    fn request(&self, headers: &str, body: &[u8]) -> u16 {
        let mut socket = TcpStream::connect(&self.address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!("POST / HTTP/1.0\r\n{headers}\r\n\r\n");
        socket.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let response = io::read_to_string(socket).unwrap();
        response.split(' ').nth(1).unwrap().parse().unwrap()
    }

    fn post(&self, secret: &str, body: &[u8]) -> u16 {
        let signature = signature(secret, body);
        self.request(
            &format!("Content-Length: {}\r\nSignature: {signature}", body.len()),
            body,
        )
    }

    fn send(&self, id: &str) -> u16 {
        self.post(
            SECRET,
            format!(r#"{{"id": "{id}", "key": "a"}}"#).as_bytes(),
        )
    }
}

#[test]
fn the_webhook_answers_while_a_handler_of_the_same_key_runs() {
    for edition in EDITIONS {
        let database = edition.database();
        let webhook = Webhook::start(&database);
        outage(&database, "inbox_poll", || ());
        let mut blocker = database.observer();
        blocker.batch_execute("BEGIN; LOCK ledger").unwrap();
        assert_eq!(webhook.send("1"), 202);
        wait_until(
            &database,
            "EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation')",
        );
        assert_eq!(["2", "1", "3", "2"].map(|id| webhook.send(id)), [202; 4]);
        drop(blocker);
        expect_ledger(&database, &["1", "2", "3"]);
    }
}

#[test]
fn the_webhook_accepts_exactly_what_it_has_stored() {
    for edition in EDITIONS {
        let database = edition.database();
        let webhook = Webhook::start(&database);
        assert_eq!(
            webhook.post("wrong", br#"{"id": "unsigned", "key": "a"}"#),
            403
        );
        assert_eq!(webhook.request("Content-Length: 2000000", b""), 413);
        let chunked = format!(
            "Transfer-Encoding: chunked\r\nSignature: {}",
            signature(SECRET, b"{}")
        );
        assert_eq!(webhook.request(&chunked, b"2\r\n{}\r\n0\r\n\r\n"), 411);
        outage(&database, "inbox_put", || {
            assert_eq!(webhook.send("refused"), 500)
        });
        let invalid: [&[u8]; 5] = [
            b"",
            b"\xff\0",
            b"[]",
            br#"{"id": null}"#,
            br#"{"id": ["a"]}"#,
        ];
        assert_eq!(invalid.map(|body| webhook.post(SECRET, body)), [202; 5]);
        assert_eq!(webhook.send("1"), 202);
        expect_ledger(&database, &["1"]);
        let kept = "SELECT array_agg(m.payload ORDER BY id)
                    FROM inbox.inbox_dead_letters JOIN inbox.sequenced_message m USING (id)";
        assert_eq!(database.value::<Vec<Vec<u8>>>(kept), invalid);
    }
}

#[test]
fn the_webhook_reads_awkward_inputs() {
    let database = EDITIONS[0].database();
    let webhook = Webhook::start(&database);
    let mut sent = Vec::new();
    for input in awkward::inputs() {
        let members: Option<Vec<_>> = fields(&input, "id", "key")
            .map(|(name, value)| Some(format!(r#""{name}": {}"#, json(value)?)))
            .collect();
        if let Some(members) = members {
            let body = format!("{{{}}}", members.join(", "));
            assert_eq!(webhook.post(SECRET, body.as_bytes()), 202, "{body}");
            sent.push(input);
        }
    }
    assert_eq!(webhook.send("last"), 202);
    expect_outcomes(&database, &sent);
}

/// Returns a folder with only the program.
fn folder_with(program: &str) -> TempDir {
    let (folder, file) = (
        TempDir::new().unwrap(),
        Path::new("../../examples").join(program),
    );
    let text = fs::read_to_string(&file).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty()).count();
    assert!(lines <= 15, "{program} has {lines} lines of code");
    fs::copy(&file, folder.path().join(file.file_name().unwrap())).unwrap();
    folder
}

/// Its handler fails once, so `work` must retry the first message and then release the second.
pub fn runs_until_sigterm(folder: impl AsRef<Path>, program: &str, arguments: &[&str]) {
    for edition in EDITIONS {
        let database = edition.database();
        database.execute("ALTER TABLE ledger ADD CHECK (entry > 1)");
        let mut command = service(&database, program, arguments);
        let url = format!("postgres:///{}", database.name());
        let mut worker = Process::start(command.env("DATABASE_URL", url).current_dir(&folder));
        worker.log_with("evt-1");
        database.execute(
            "UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE state = 'FAILED'",
        );
        expect_ledger(&database, &["evt-1", "evt-2"]);
        worker.signal("TERM");
        assert!(worker.succeeds());
    }
}

#[test]
fn the_plpgsql_example_runs_as_its_comment_says() {
    let example = include_str!("../../../../examples/sql/consumer.sql");
    for edition in EDITIONS {
        let database = edition.database();
        database.execute(example);
        for call in example.lines().filter_map(|it| it.strip_prefix("--     ")) {
            database.execute(call);
        }
        expect_ledger(&database, &["evt-1"]);
    }
}

mod python {
    use super::*;

    #[test]
    fn a_psycopg_worker_needs_15_lines() {
        let folder = folder_with("python/worker.py");
        runs_until_sigterm(&folder, &built("python/bin/python"), &["worker.py"]);
    }
}

mod node {
    use super::*;

    #[test]
    fn a_typescript_worker_needs_15_lines() {
        let folder = folder_with("typescript/worker.ts");
        for name in ["node_modules", "package.json", "tsconfig.json"] {
            symlink(
                built(&format!("typescript/{name}")),
                folder.path().join(name),
            )
            .unwrap();
        }
        let compiler = Command::new(built("typescript/node_modules/.bin/tsc"))
            .current_dir(&folder)
            .output()
            .unwrap();
        assert!(compiler.status.success(), "{compiler:?}");
        runs_until_sigterm(&folder, "node", &["worker.js"]);
    }
}
