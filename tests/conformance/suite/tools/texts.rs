//! `inbox_text` spells bytes as each package does, so that a consumer without a client recognizes their ids (W13).

use std::process::Command;

use inbox_test_support::Database;
use sequential_inbox_client::Message;
use throwaway_broker::kafka::spring_class_path;

use crate::{
    batch_comparison::Dice,
    driver::{built, service},
    server::{EDITIONS, Edition},
};

/// Each of these two programs stores a message for each argument, with those bytes as its type.
const PYTHON: &str = "
import sys, psycopg_pool, sequential_inbox as inbox
with psycopg_pool.ConnectionPool(min_size=1) as pool:
    consumer = inbox.Consumer(pool, 'texts', print)
    for number, sample in enumerate(sys.argv[1:]):
        consumer.put(inbox.Message(str(number), payload=b'', type=bytes.fromhex(sample)))";

const NODE: &str = "
const pool = new (require('pg').Pool)();
const consumer = new (require('sequential-inbox').Consumer)(pool, 'texts', () => {});
(async () => {
  for (const [id, sample] of process.argv.slice(1).entries()) {
    await consumer.put({ id, payloadText: '', type: Buffer.from(sample, 'hex') });
  }
  await pool.end();
})()";

/// Random bytes are hardly ever UTF-8, so half of the pieces are characters, and most others are just not.
fn samples() -> Vec<Vec<u8>> {
    let long = "long".repeat(17);
    let valid = [
        "a",
        "\\x",
        "é",
        "\u{feff}",
        "\u{fffd}",
        "\u{ffff}",
        "\u{10ffff}",
        &long,
    ];
    let invalid: [&[u8]; 6] = [
        b"\0",
        b"\x80",
        b"\xc0\x80",
        b"\xe2\x82",
        b"\xed\xa0\x80",
        b"\xf4\x90\x80\x80",
    ];
    let piece = |dice: &mut Dice| match dice.below(8) {
        0 => vec![u8::try_from(dice.below(256)).unwrap()],
        1 | 2 => invalid[dice.below(invalid.len())].into(),
        3 | 4 => {
            let character = char::from_u32(u32::try_from(dice.below(0x11_0000)).unwrap());
            character.unwrap_or(' ').to_string().into()
        }
        _ => valid[dice.below(valid.len())].into(),
    };
    let dice = &mut Dice(1);
    let sample = |_| (0..=dice.below(4)).flat_map(|_| piece(dice)).collect();
    (0..500).map(sample).collect()
}

fn in_sql(database: &Database, samples: &[Vec<u8>]) -> Vec<Option<String>> {
    let convert = "SELECT ARRAY(SELECT inbox.inbox_text(it) FROM unnest($1::bytea[]) AS it)";
    let row = database.observer().query_one(convert, &[&samples]);
    row.unwrap().get(0)
}

fn agrees_with_sql(convert: impl Fn(&Database, &[Vec<u8>]) -> Vec<String>) {
    let (samples, databases) = (samples(), EDITIONS.map(Edition::database));
    let texts = convert(&databases[0], &samples);
    assert_eq!(texts.len(), samples.len());
    let unchanged = samples
        .iter()
        .zip(&texts)
        .filter(|(bytes, text)| *bytes == text.as_bytes());
    assert!((100..400).contains(&unchanged.count()));
    for database in &databases {
        for ((bytes, text), in_sql) in samples.iter().zip(&texts).zip(in_sql(database, &samples)) {
            assert_eq!(in_sql.as_ref(), Some(text), "{}", bytes.escape_ascii());
        }
    }
}

fn output_of(program: &mut Command, samples: &[Vec<u8>]) -> String {
    let output = program
        .args(samples.iter().map(hex::encode))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn stored_types(database: &Database) -> Vec<String> {
    database.value("SELECT ARRAY(SELECT type FROM inbox.inbox_messages ORDER BY id)")
}

#[test]
fn rust() {
    agrees_with_sql(|_, samples| {
        samples
            .iter()
            .map(|it| Message::text_of(it).into())
            .collect()
    });
}

#[test]
fn python() {
    agrees_with_sql(|database, samples| {
        output_of(
            &mut service(database, &built("python/bin/python"), &["-c", PYTHON]),
            samples,
        );
        stored_types(database)
    });
}

#[test]
fn node() {
    agrees_with_sql(|database, samples| {
        output_of(
            service(database, "node", &["-e", NODE]).current_dir(built("typescript")),
            samples,
        );
        stored_types(database)
    });
}

#[test]
fn spring() {
    let path = spring_class_path().unwrap();
    agrees_with_sql(|_, samples| {
        let lines = output_of(
            Command::new("java").args(["-cp", &path, "SpringTexts"]),
            samples,
        );
        let text = |line| String::from_utf8(hex::decode(line).unwrap()).unwrap();
        lines.lines().map(text).collect()
    });
}

#[test]
fn empty_means_none_and_what_the_encoding_lacks_is_hexadecimal() {
    let samples = ["", "é", "€", "\0"].map(Vec::from);
    for edition in EDITIONS {
        for (database, euro) in [
            (edition.latin1_database(), r"\xe282ac"),
            (edition.sql_ascii_database(), "€"),
        ] {
            let expected = [None, Some("é"), Some(euro), Some(r"\x00")];
            assert_eq!(
                in_sql(&database, &samples),
                expected.map(|it| it.map(String::from))
            );
        }
    }
}
