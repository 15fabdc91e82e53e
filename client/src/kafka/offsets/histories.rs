//! Plays the histories that all clients share. tests/conformance/README.md explains their steps.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{Offsets, Place, Ticket};

const TOPIC: &str = "orders";
const PARTITIONS: [&str; 2] = ["a", "b"];

#[derive(Deserialize)]
struct History {
    name: String,
    steps: Vec<String>,
    #[serde(default)]
    not_in: BTreeMap<String, String>,
}

#[derive(Default)]
struct Member {
    offsets: Offsets,
    /// The unfinished records in the order of reading, each with its partition and offset.
    tickets: Vec<((Place<'static>, i64), Ticket)>,
}

fn place(name: &str) -> Place<'static> {
    let number = PARTITIONS.iter().position(|&it| it == name).unwrap();
    (TOPIC, number as i32)
}

impl Member {
    fn play(&mut self, step: &str) {
        let (offsets, number) = (&mut self.offsets, |text: &str| text.parse::<i64>().unwrap());
        match Vec::from_iter(step.split(' '))[..] {
            ["assign", name, "none"] => offsets.assign(place(name), None, None),
            ["assign", name, "none", "start", at] => {
                offsets.assign(place(name), None, Some(number(at)))
            }
            ["assign", name, at] => offsets.assign(place(name), Some(number(at)), None),
            ["read", name, at] => {
                let ticket = offsets.read(place(name), number(at));
                self.tickets.push(((place(name), number(at)), ticket));
            }
            ["finish", name, at] => {
                let record = (place(name), number(at));
                let index = self.tickets.iter().position(|it| it.0 == record);
                offsets.finish([self.tickets.remove(index.unwrap()).1]);
            }
            ["revoke", name] => offsets.revoke(place(name)),
            ["lose", name] => offsets.lose([place(name)]),
            ["idle", name, at] => offsets.note_position(place(name), number(at)),
            ["recreate", _] => offsets.begin_topic(TOPIC),
            _ => assert_eq!(self.commit(), step),
        }
    }

    /// Stores the offsets that are due, and returns them as a step.
    fn commit(&mut self) -> String {
        let mut due = Vec::new();
        self.offsets.store_due(|(_, number), offset| {
            due.push(format!(" {}={offset}", PARTITIONS[number as usize]));
            true
        });
        due.sort();
        format!("commit{}", due.concat())
    }
}

#[test]
fn each_history_has_its_commits() {
    let text = include_str!("../../../../tests/conformance/offsets.json");
    let histories: Vec<History> = serde_json::from_str(text).unwrap();
    for history in histories
        .iter()
        .filter(|it| !it.not_in.contains_key("rust"))
    {
        let mut member = Member::default();
        for step in &history.steps {
            println!("{}: {step}", history.name);
            member.play(step);
        }
    }
}

#[test]
fn notes_begin_with_a_start_and_follow_a_revoked_partition_but_not_a_lost_one() {
    let (mut offsets, place) = (Offsets::default(), ("orders", 0));
    let note = |offsets: &mut Offsets| {
        let notes = offsets.notes_due();
        let records = Vec::from_iter(notes.iter().map(|it| it.next_record.clone()));
        offsets.have_noted(notes);
        records
    };
    offsets.assign(place, Some(5), None);
    let [first, second, third] = [5, 6, 7].map(|it| offsets.read(place, it));
    assert!(first.is_first && !second.is_first);
    assert_eq!(note(&mut offsets), [""; 0]);

    offsets.begin_notes(&first);
    offsets.revoke(place);
    offsets.finish([first]);
    assert_eq!(note(&mut offsets), ["orders-0@6"]);
    assert_eq!(note(&mut offsets), [""; 0]);

    offsets.lose([]);
    offsets.finish([second, third]);
    assert_eq!(note(&mut offsets), [""; 0]);
    offsets.assign(place, Some(9), None);
    assert!(offsets.read(place, 9).is_first);
}
