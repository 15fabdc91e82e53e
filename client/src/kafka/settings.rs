//! The settings of librdkafka that the loop needs.

use rdkafka::{ClientConfig, error::KafkaError};

use super::Error;

/// The user's own values replace these.
const DEFAULTS: [(&str, &str); 3] = [
    // Auto-commit then commits only the offsets that the loop has stored.
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "earliest"),
    // A topic whose ACL was refused stays unread until the next refresh, by default for five minutes.
    ("topic.metadata.refresh.interval.ms", "10000"),
];

const NO_COMMITS: &str =
    "no offset would ever be committed. Only those of finished polls are, so auto-commit is safe";

/// A name, its value as librdkafka prints it, and the reason.
const REFUSED: [(&str, &str, &str); 4] = [
    (
        "enable.auto.offset.store",
        "true",
        "it would acknowledge records before the inbox has them",
    ),
    (
        "isolation.level",
        "read_uncommitted",
        "it would process the records of aborted transactions",
    ),
    ("enable.auto.commit", "false", NO_COMMITS),
    ("auto.commit.interval.ms", "0", NO_COMMITS),
];

/// Without one of these, librdkafka would idle for ever.
const BROKERS: [&str; 3] = [
    "bootstrap.servers",
    "metadata.broker.list",
    "test.mock.num.brokers",
];

/// Adds the defaults. librdkafka parses the values before they are compared, because it accepts many spellings.
pub(super) fn complete(config: &ClientConfig) -> Result<ClientConfig, Error> {
    let mut config = config.clone();
    for (name, value) in DEFAULTS {
        if config.get(name).is_none() {
            config.set(name, value);
        }
    }
    let parsed = config.create_native_config().map_err(without_value)?;
    for (name, value, reason) in REFUSED {
        if parsed.get(name)?.trim_end_matches('\0') == value {
            return Err(Error::Refused { name, reason });
        }
    }
    let mut brokers = BROKERS.into_iter().filter_map(|it| config.get(it));
    if brokers.all(|it| it.trim_matches([' ', ',']).is_empty()) {
        let reason = "the Kafka setting bootstrap.servers must name a broker";
        return Err(KafkaError::ClientCreation(reason.into()).into());
    }
    Ok(config)
}

/// rdkafka quotes the value of each setting that it refuses. Under a wrong name, such as Java's `sasl.jaas.config`, that
/// can be a password. librdkafka's own description quotes only numbers and choices from a fixed list.
fn without_value(mut error: KafkaError) -> KafkaError {
    if let KafkaError::ClientConfig(.., value) = &mut error {
        *value = "(its value is not shown)".to_owned();
    }
    error
}
