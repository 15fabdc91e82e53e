//! The settings of librdkafka that the Kafka loop needs.

use std::time::Duration;

use rdkafka::{ClientConfig, error::KafkaError};

use super::Error;

/// Settings that apply unless the user's configuration has a value for them.
const DEFAULTS: [(&str, &str); 3] = [
    // Auto-commit then commits only the offsets that the loop has stored.
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "earliest"),
    // If Kafka has refused access to a topic, the topic stays unread until the next refresh, even after its ACL is
    // repaired. By default, that takes up to five minutes.
    ("topic.metadata.refresh.interval.ms", "10000"),
];

const NO_COMMITS: &str =
    "no offset would ever be committed. Only those of finished records are, so auto-commit is safe";

/// The settings that the Kafka loop refuses: the name, the value as librdkafka prints it, and the reason.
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

/// Returns the configuration with `DEFAULTS` added. Fails if it has a `REFUSED` value or names no broker. The values
/// are compared after librdkafka has parsed them, because it accepts many spellings of each.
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

/// Returns whether a partition without an offset starts at its end. librdkafka prints `latest` as `largest`.
pub(super) fn starts_at_end(config: &ClientConfig) -> Result<bool, Error> {
    let reset = config.create_native_config()?.get("auto.offset.reset")?;
    Ok(reset.trim_end_matches('\0') == "largest")
}

pub(super) fn has_classic_protocol(config: &ClientConfig) -> Result<bool, Error> {
    let protocol = config.create_native_config()?.get("group.protocol")?;
    Ok(protocol.trim_end_matches('\0') == "classic")
}

/// Returns how long a broker may keep a fetch waiting.
pub(super) fn fetch_wait(config: &ClientConfig) -> Result<Duration, Error> {
    let millis = config.create_native_config()?.get("fetch.wait.max.ms")?;
    Ok(Duration::from_millis(
        millis.trim_end_matches('\0').parse().unwrap_or(0),
    ))
}

/// Removes the value from the error about a setting that rdkafka has refused. The value can be a password, for example
/// if the user has set Java's `sasl.jaas.config`. librdkafka's own description stays, because it quotes only numbers
/// and choices from a fixed list.
fn without_value(mut error: KafkaError) -> KafkaError {
    if let KafkaError::ClientConfig(.., value) = &mut error {
        *value = "(its value is not shown)".to_owned();
    }
    error
}
