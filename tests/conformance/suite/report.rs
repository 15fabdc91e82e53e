//! Collects the failures of a group of cases, so that one run shows them all.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Mutex,
};

pub const MANUAL: &str = include_str!("../clients.md");

#[derive(Default)]
pub struct Report {
    /// The number of each broken rule, and what happened.
    failures: Mutex<Vec<(u32, String)>>,
}

/// Returns the rule's heading in the manual, without its number.
fn title(rule: u32) -> Option<&'static str> {
    let (_, text) = MANUAL.split_once(&format!("\n### W{rule}. "))?;
    text.lines().next()
}

impl Report {
    /// Runs a case, and returns whether it has passed.
    pub fn attempt(&self, rule: u32, name: &str, case: impl FnOnce()) -> bool {
        println!("W{rule}: {name}");
        let Err(panic) = catch_unwind(AssertUnwindSafe(case)) else {
            return true;
        };
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied());
        let failure = format!(
            "W{rule}. {}\n  case: {name}\n  {}",
            title(rule).unwrap_or_default(),
            text.unwrap_or_default().replace('\n', "\n  ")
        );
        self.failures.lock().unwrap().push((rule, failure));
        false
    }

    /// Fails the test if a case has failed.
    pub fn finish(self) {
        let mut failures = self.failures.into_inner().unwrap();
        failures.sort();
        let list: Vec<_> = failures.into_iter().map(|(_, text)| text).collect();
        assert!(
            list.is_empty(),
            "failed cases: {}. The rules are in tests/conformance/clients.md, and the driver's log is above.\n\n{}\n",
            list.len(),
            list.join("\n\n")
        );
    }
}

#[test]
fn it_names_each_broken_rule_and_what_happened() {
    let report = Report::default();
    let reason = "it was lost";
    assert!(!report.attempt(5, "second", || panic!("{reason}")));
    assert!(report.attempt(2, "passing", || ()));
    assert!(!report.attempt(1, "first", || panic!("it ran twice")));
    let summary = catch_unwind(|| report.finish()).unwrap_err();
    let summary = summary.downcast_ref::<String>().unwrap();
    let expected = "W1. Use one transaction\n  case: first\n  it ran twice\n\n\
                    W5. Return the outcome\n  case: second\n  it was lost\n";
    assert!(summary.ends_with(expected), "{summary}");
}
