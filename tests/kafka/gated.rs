//! The rules of the Kafka loop, as *scenes* that each language's service in `services/gated` must pass.
//!
//! To add one, write a function that takes a [`Scene`], and name it in its file's [`scenes!`].
//!
//! An id such as `a-2` names a record's key, and its place in that key, so `-2` has no key. A `!` or `?` behind it makes
//! the handler wait while the test keeps the *gate* of that sign shut.

mod crashes;
mod lists;
mod offsets;
mod order;
mod readiness;
mod records;
mod replays;
mod stalls;
mod stopping;

use std::{
    fs,
    ops::{Deref, DerefMut},
    sync::RwLockReadGuard,
};

use inbox_test_support::inbox::Session;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    CLUSTER,
    instance::{Example, Language, SESSION_TIMEOUT_MS, TELEMETRY},
    share_servers,
    world::{INBOX_SQL, NOTE_STORED, World},
};

/// A record's product is the code of its gate's sign, and a gate is the advisory lock of that number.
const GATES: &str = "
    CREATE FUNCTION pass_gate() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(NEW.sku); RETURN NEW; END';
    CREATE TRIGGER gate BEFORE INSERT ON reservation FOR EACH ROW EXECUTE FUNCTION pass_gate()";

/// The handlers that wait at a gate, for [`Scene::wait_for_rows`].
const BLOCKED: &str =
    "pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";

const EFFECTS: &str =
    "SELECT coalesce(string_agg(message_id, ' ' ORDER BY order_id, number), '') FROM reservation";

/// Makes a module for each of these functions, with a test for each service. Python has two, because its loop runs
/// either in threads or in asyncio's tasks.
///
/// `scenes!(name in rust, node)` leaves services out, and needs a comment that says why.
macro_rules! scenes {
    ($scene:ident in $($service:ident),+) => {
        mod $scene {
            $(#[test]
            fn $service() {
                super::$scene(&mut crate::gated::Scene::$service());
            })+
        }
    };
    ($($scene:ident),+ $(,)?) => {
        $(crate::gated::scenes!($scene in rust, python_threads, python_asyncio, node);)+
    };
}
use scenes;

/// A world in which no instance runs at first.
struct Scene {
    world: World,
    language: Language,
    _servers: RwLockReadGuard<'static, ()>,
}

impl Deref for Scene {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Scene {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

impl Scene {
    fn rust() -> Self {
        Self::new(Language::Rust)
    }

    fn python_threads() -> Self {
        Self::new(Language::Python)
    }

    fn python_asyncio() -> Self {
        let mut scene = Self::new(Language::Python);
        scene.set("ASYNCIO", true);
        scene
    }

    fn node() -> Self {
        Self::new(Language::Node)
    }

    fn new(language: Language) -> Self {
        let _servers = share_servers();
        let mut world = World::with(&CLUSTER, Some(INBOX_SQL), Example::Gated(language), 0);
        world.execute(GATES);
        world.execute(NOTE_STORED);
        let mut scene = Self {
            world,
            language,
            _servers,
        };
        // Kafka must not remove a member that a busy machine has held up.
        scene.set_session_timeout(60_000);
        scene
    }

    /// Chooses what the languages word differently, such as a line of the log.
    fn by_language<T>(&self, rust: T, python: T, node: T) -> T {
        match self.language {
            Language::Rust => rust,
            Language::Python => python,
            Language::Node => node,
        }
    }

    /// Sets an environment variable for the instances that start next.
    fn set(&mut self, name: &'static str, value: impl ToString) {
        self.settings.variables.push((name, value.to_string()));
    }

    /// Sets an option of the Kafka library for the instances that start next.
    fn set_option(&mut self, of_librdkafka: &str, of_node: &str, value: impl Into<Value>) {
        let (language, value) = (self.language, value.into());
        let options = &mut self.settings.options;
        let options = options.get_or_insert_with(|| language.hasty_options());
        match language {
            Language::Node => options[of_node] = value,
            _ => options[of_librdkafka] = value.to_string().trim_matches('"').into(),
        }
    }

    /// Lets the instances that start next print what their metrics count.
    fn log_outcomes(&mut self) {
        self.set("LOG_OUTCOMES", true);
        self.set("PYTHONPATH", TELEMETRY.display());
        self.set("NODE_PATH", TELEMETRY.join("node_modules").display());
    }

    fn set_session_timeout(&mut self, milliseconds: u32) {
        self.set_option("session.timeout.ms", "sessionTimeout", milliseconds);
    }

    /// For a scene that waits until Kafka has removed a member.
    fn shorten_sessions(&mut self) {
        self.set_session_timeout(SESSION_TIMEOUT_MS);
    }

    /// The broker then assigns the partitions, and sets the session's timeout and the heartbeats.
    fn use_consumer_protocol(&mut self) {
        self.settings.options = Some(Value::Object(Default::default()));
        self.set_option("group.protocol", "groupProtocol", "consumer");
    }

    /// The gate opens when the session is dropped.
    fn shut(&self, gate: char) -> Session {
        let (mut holder, lock) = (Session::new(&self.database), u32::from(gate));
        holder.run(&format!("BEGIN; SELECT pg_advisory_xact_lock({lock})"));
        holder
    }

    /// Sends a record for each word.
    fn send_ids(&mut self, partition: i32, words: &str) {
        for word in words.split(' ') {
            let id = word.trim_end_matches(['!', '?']);
            let product = word[id.len()..].chars().next().map_or(1, u32::from);
            let (key, _) = id.split_once('-').unwrap();
            let payload = product.to_string();
            self.topic.send_to(partition, key, &[("id", id)], &payload);
        }
        self.topic.flush();
    }

    /// Sends a record to the partition 0, with a header that tells `identify` what to do.
    fn send_for_identify(&mut self, id: &str, action: &str) {
        let (key, _) = id.split_once('-').unwrap();
        let headers = [("id", id), ("identify", action)];
        self.topic.send_to(0, key, &headers, "1");
        self.topic.flush();
    }

    /// Returns how often a handler has begun to reserve a product, also if that was rolled back.
    fn calls(&mut self) -> i64 {
        self.value("SELECT coalesce(pg_sequence_last_value('reservation_number_seq'), 0)")
    }

    /// Returns the id, status and attempts of each message in the inbox.
    fn stored(&mut self) -> Vec<String> {
        self.value("SELECT ARRAY(SELECT concat_ws(' ', idempotence_id, status, attempts) FROM inbox.inbox_messages ORDER BY 1)")
    }

    /// Returns the ids of all messages that the inbox has stored, also if it has processed them since.
    fn ever_stored(&mut self) -> Vec<String> {
        self.value("SELECT ARRAY(TABLE ever_stored)")
    }

    /// Returns the ids that have taken effect, by their keys, and in each key in the order of their effects.
    fn effects(&mut self) -> String {
        self.value(EFFECTS)
    }

    fn wait_for_effects(&mut self, ids: &str) {
        self.wait(&format!("the effects {ids}"), |world| {
            (world.value::<String>(EFFECTS) == ids).then_some(())
        });
    }

    /// Waits until there are at least so many rows. `rows` is the end of a query, behind its FROM.
    fn wait_for_rows(&mut self, rows: &str, count: i64) {
        self.wait(&format!("{count} of {rows}"), |world| {
            (world.value::<i64>(&format!("SELECT count(*) FROM {rows}")) >= count).then_some(())
        });
    }

    /// Returns how the log names a record of the partition 0.
    fn record(&self, offset: usize) -> String {
        format!("{}-0@{offset}", self.settings.database)
    }

    fn wait_until_read(&mut self, id: &str, times: usize) {
        self.wait_for_log(&format!("read {id}."), times);
    }

    fn wait_for_offset(&mut self, partition: i32, offset: i64) {
        let what = format!("the offset {offset} in the partition {partition}");
        self.wait(&what, |world| {
            (world.topic.committed(partition) == Some(offset)).then_some(())
        });
    }

    /// Stops the instance that has started last, which commits whatever offsets it may. Returns its log.
    fn stop(&mut self) -> String {
        let mut instance = self.instances.pop().unwrap();
        assert!(instance.stop().success());
        instance.log()
    }
}

/// Stands for the schema registry that `identify` needs for a record with the header `identify: registry`.
struct Registry(TempDir);

impl Registry {
    fn down(scene: &mut Scene) -> Self {
        let folder = tempfile::tempdir().unwrap();
        scene.set("REGISTRY_FILE", folder.path().join("up").display());
        Self(folder)
    }

    fn start(&self) {
        fs::write(self.0.path().join("up"), "").unwrap();
    }
}

/// Returns the ids `key-0`, `key-1` and so on.
fn series(key: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|it| format!("{key}-{it}"))).join(" ")
}
