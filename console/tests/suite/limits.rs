//! One user cannot stop the others.

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    time::Duration,
};

use inbox_test_support::Database;

use crate::{Console, cluster, console_after, shop};

#[test]
fn a_large_form_is_refused() {
    let console = Console::new(&shop(), &[]);
    for (fields, expected) in [(5_000, 400), (524_300, 413)] {
        let (status, page) = console.post("/contexts/1", &"a&".repeat(fields));
        assert_eq!(status, expected, "{page}");
    }
}

#[test]
fn the_password_is_in_no_error() {
    for address in [
        "postgres://inbox:secret@localhost:543s/shop",
        "postgres://inbox:secret@localhost/shop?sslmod=require",
        "host=localhost password=very secret",
        "postgers://inbox:secret@localhost/shop",
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sequential-inbox-console"));
        let output = command.env("DATABASE_URL", address).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success());
        assert!(
            error.contains("connection URL") && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn long_errors_are_shortened() {
    let database = Database::on(cluster());
    database.execute(
        "SELECT inbox_declare_sequence('order', '1 day', '[{\"type\": \"paid\"}]');
         SELECT inbox_fail('paid', id::text, inbox_sequence('order', 'o'), repeat('long', 200000) || 'end')
         FROM generate_series(1, 100) AS id",
    );
    let console = Console::new(&database, &["--show-payloads"]);
    for path in [
        "/",
        "/contexts/1",
        "/messages",
        "/messages?status=dead",
        "/messages/2",
    ] {
        let (status, page) = console.get(path);
        assert_eq!(status, 200, "{page}");
        assert!(page.len() < 200_000, "{path}: {} bytes", page.len());
    }
    let (_, page) = console.get("/messages/2");
    assert!(page.contains("href=\"../messages/2/error\""), "{page}");
    let (_, error) = console.get("/messages/2/error");
    assert!(error.len() == 800_003 && error.ends_with("end"));
}

#[test]
fn half_a_request_does_not_keep_its_connection() {
    let console = Console::new(&shop(), &[]);
    let mut stream = TcpStream::connect(&console.host).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: loc").unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let mut answer = Vec::new();
    stream
        .read_to_end(&mut answer)
        .expect("the console closes the connection");
}

#[test]
fn a_message_type_may_contain_a_comma() {
    let (_database, console) = console_after(
        r#"SELECT inbox_declare_sequence('order', '1 day', '[{"type": "a, b"},
               {"type": "c", "releaseCondition": {"predecessor": "a, b"}}]');
           SELECT inbox_receive('c', '1', 'order-1')"#,
    );
    let (_, page) = console.get("/contexts/1");
    let answer = "It waits for <strong><bdi>a, b</bdi></strong>, which <bdi>has not arrived</bdi>";
    assert!(page.contains(answer), "{page}");
    let (_, page) = console.get("/");
    assert!(page.contains("<bdi>a, b</bdi>"), "{page}");
}
