//! Half a minute of chaos, and a run that shows that the check works.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used)]

use std::{
    process::Command,
    sync::{Mutex, PoisonError},
};

/// Runs the chaos test. Returns whether it has succeeded, and its output.
fn chaos(arguments: &[&str]) -> (bool, String) {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let output = command.args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    println!("{text}");
    (output.status.success(), text.into_owned())
}

#[test]
fn each_message_has_one_effect_and_in_order() {
    let (is_good, text) = chaos(&["--duration=30", "--outage=10"]);
    assert!(is_good && text.contains("0 kinds of violations"));
    for unused in [" 0 pauses", " 0 compiled", " 0 in SQL"] {
        assert!(!text.contains(unused), "{unused}");
    }
}

#[test]
fn the_check_finds_violations_without_the_inbox() {
    let (is_good, text) = chaos(&["--duration=3", "--outage=0", "--without-inbox"]);
    assert!(!is_good);
    for problem in [
        "more than one effect",
        "an effect without a claim",
        "a dump has an effect without its claim",
        "out of order",
    ] {
        assert!(text.contains(problem), "not found: {problem}");
    }
}
