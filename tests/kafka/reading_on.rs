//! With `concurrency`, the loop reads on while a message waits for a lock. All records have one Kafka key, so they are in
//! one partition, and only their contexts differ.

use std::{
    sync::PoisonError,
    thread,
    time::{Duration, Instant},
};

use inbox_test_support::inbox::Session;
use serde_json::json;

use crate::{
    CLUSTER, SERVERS,
    edits::{effects, wait_for_effects},
    faults, in_each_language,
    instance::{Example, Language},
    share_servers,
    world::{INBOX_SQL, World},
};

/// A message with the product 1000 waits for the session of [`lock`].
const TRIGGER: &str = "
    INSERT INTO stock VALUES (1000, 1000000);
    CREATE FUNCTION wait_for_lock() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END';
    CREATE TRIGGER wait BEFORE INSERT ON reservation FOR EACH ROW WHEN (NEW.sku = 1000) EXECUTE FUNCTION wait_for_lock()";

in_each_language!(follow);

fn follow(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Edited(language), 0);
    world.execute(TRIGGER);
    a_slow_message_leaves_its_batch_and_keeps_its_offset(world);
    a_rebalance_neither_stalls_nor_repeats_a_handler(world);
    an_outage_has_one_warning_a_second(world);
    a_slow_list_holds_back_no_later_list(world, language);
    if language != Language::Node {
        a_fatal_error_outlives_the_shutdown_timeout(world, language);
    }
    reading_stops_at_the_bound(world, language);
}

fn lock(world: &World) -> Session {
    let mut holder = Session::new(&world.database);
    holder.run("BEGIN; SELECT pg_advisory_xact_lock(1)");
    holder
}

/// The guides read the id from a header, and the context from the key. The edited services read both from the payload.
fn send_one(world: &mut World, id: &str, order: &str, sku: usize) {
    let key = match world.example {
        Example::Edited(_) => "key",
        _ => order,
    };
    let payload = json!({"id": id, "order": order, "sku": sku}).to_string();
    let topic = &mut world.topic;
    topic.send(Some(key.as_bytes()), Some(id), Some(&payload));
}

/// Sends the first message of an order, which is slow, and so many behind it.
fn send_slow(world: &mut World, order: &str, successors: usize) {
    send_one(world, &format!("{order}-0"), order, 1000);
    for number in 1..=successors {
        send_one(world, &format!("{order}-{number}"), order, 1);
    }
    world.topic.flush();
}

/// Sends three messages for each of so many contexts.
fn send_others(world: &mut World, name: &str, contexts: usize) {
    for number in 0..3 {
        for context in 0..contexts {
            let order = format!("{name}{context}");
            send_one(world, &format!("{order}-{number}"), &order, 2 + context);
        }
    }
    world.topic.flush();
}

fn wait_for_others(world: &mut World, name: &str, contexts: usize) {
    let count = format!("SELECT count(*) FROM reservation WHERE order_id ^@ '{name}'");
    world.wait(&format!("the messages of {name}"), |world| {
        (world.value::<i64>(&count) == 3 * contexts as i64).then_some(())
    });
}

#[track_caller]
fn expect_order(world: &mut World) {
    let misplaced: Vec<String> = world.value(
        "SELECT ARRAY(SELECT message_id FROM (
             SELECT *, row_number() OVER (PARTITION BY order_id ORDER BY number) - 1 AS place FROM reservation) AS r
         WHERE message_id <> order_id || '-' || place)",
    );
    assert_eq!(misplaced, [""; 0], "doubled, or out of order");
}

/// The slow message is in the middle of a backlog. The stop commits whatever offsets the loop has stored.
fn a_slow_message_leaves_its_batch_and_keeps_its_offset(world: &mut World) {
    let holder = lock(world);
    send_others(world, "before", 3);
    send_slow(world, "locked", 2);
    send_one(world, "locked-0", "twin", 1);
    send_others(world, "after", 50);
    world.settings.variables = vec![("BATCH_SIZE", "50".into())];
    world.start_instance();
    world.settings.variables.clear();
    wait_for_others(world, "before", 3);
    wait_for_others(world, "after", 50);
    let overtaken = "SELECT count(*) FROM reservation WHERE order_id IN ('locked', 'twin')";
    assert_eq!(world.value::<i64>(overtaken), 0);
    assert!(world.instances.remove(0).stop().success());
    drop(holder);

    world.start_instance();
    world.settle();
    assert_eq!(effects(world, "locked"), 3);
    // Whether the twin is a duplicate is the inbox's business. It only had to wait.
    world.execute("DELETE FROM reservation WHERE order_id = 'twin'");
    expect_order(world);
}

/// After each rebalance, the partition's owner gets the slow record and all later ones again. Each call of the handler
/// draws a number, also one that is rolled back.
fn a_rebalance_neither_stalls_nor_repeats_a_handler(world: &mut World) {
    world.execute("TRUNCATE reservation RESTART IDENTITY");
    let holder = lock(world);
    send_slow(world, "moved", 2);
    send_others(world, "first", 10);
    wait_for_others(world, "first", 10);
    world.start_instance();
    world.wait_for_group();
    send_others(world, "second", 10);
    wait_for_others(world, "second", 10);
    let most_waiting_in_one_process = "SELECT max(count) FROM (
        SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'
        AND wait_event IN ('advisory', 'transactionid') GROUP BY application_name) AS w";
    assert_eq!(world.value::<i64>(most_waiting_in_one_process), 1);
    drop(holder);

    world.settle();
    expect_order(world);
    let calls: Vec<i64> = world.value("SELECT ARRAY[count(*), max(number)] FROM reservation");
    assert_eq!(calls, [63, 63]);
    assert!(world.instances.remove(1).stop().success());
}

/// Each of the four tasks may meet the outage once. After that, the loop tries once a second. Only Rust logs each try.
fn an_outage_has_one_warning_a_second(world: &mut World) {
    const WARNING: &str = "will be repeated";
    let (start, before) = (Instant::now(), world.instances[0].log());
    faults::set_read_only(world, true);
    send_others(world, "outage", 20);
    world.wait_for_log(WARNING, before.matches(WARNING).count() + 4);
    let log = world.instances[0].log();
    let seconds = start.elapsed().as_secs() as usize;
    assert!(seconds >= 2, "four warnings in {seconds} s");
    let tries = log[before.len()..].matches("failure not recorded").count();
    assert!(tries <= 4 + seconds + 1, "{tries} tries in {seconds} s");
    faults::set_read_only(world, false);
    world.settle();
    wait_for_others(world, "outage", 20);
    expect_order(world);
    assert!(world.instances.remove(0).stop().success());
}

fn a_slow_list_holds_back_no_later_list(world: &mut World, language: Language) {
    world.example = Example::Bulk(language);
    world.start_instance();
    world.wait_for_group();
    let holder = lock(world);
    send_slow(world, "list", 0);
    world.wait_until_blocked_by(&holder);
    send_others(world, "later", 10);
    wait_for_others(world, "later", 10);
    let failed = "SELECT count(*) FROM inbox.inbox_messages";
    assert_eq!(
        world.value::<i64>(failed),
        0,
        "it has waited for the timeout"
    );
    drop(holder);
    wait_for_effects(world, "list", 1);
    world.settle();
    expect_order(world);
    assert!(world.instances.remove(0).stop().success());
}

/// A second member with the same static id is a fatal error for the first, whose handler outlasts the timeout.
fn a_fatal_error_outlives_the_shutdown_timeout(world: &mut World, language: Language) {
    let mut options = language.hasty_options();
    options["group.instance.id"] = "twice".into();
    (world.example, world.settings.options) = (Example::Edited(language), Some(options));
    let holder = lock(world);
    send_slow(world, "fenced", 0);
    world.start_instance();
    world.wait_until_blocked_by(&holder);
    world.start_instance();
    assert!(!world.instances.remove(0).wait().success());
    drop(holder);
    world.settle();
    // It would keep its partitions until the session's timeout, so the next member takes its place.
    world.instances.clear();
}

/// Nothing shows that a loop has stopped reading, so this gives a wrong one a second to reach the last record.
fn reading_stops_at_the_bound(world: &mut World, language: Language) {
    world.example = Example::Edited(language);
    let _holder = lock(world);
    send_slow(world, "busy", 4500);
    send_others(world, "within", 1);
    for number in 4501..6500 {
        send_one(world, &format!("busy-{number}"), "busy", 1);
    }
    send_others(world, "beyond", 1);
    world.start_instance();
    wait_for_others(world, "within", 1);
    thread::sleep(Duration::from_secs(1));
    assert_eq!(effects(world, "beyond0"), 0);
    world.instances.clear();
}

/// The loop waits only for workers that finish a message every 100 ms.
mod needs_cpu {
    use super::*;
    use crate::world::NOTE_STORED;

    in_each_language!(the_workers_win_against_the_loop);

    /// A pause leaves 100 stored messages of one key, and the broker has 1,000 more. The workers finish two for each that
    /// the loop stores, so about 200 are stored in all.
    fn the_workers_win_against_the_loop(language: Language) {
        let _alone = SERVERS.write().unwrap_or_else(PoisonError::into_inner);
        let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Edited(language), 1);
        world.execute(TRIGGER);
        world.execute(NOTE_STORED);
        world.execute("SELECT inbox.inbox_pause('orders')");
        send_slow(world, "busy", 99);
        let stored = "SELECT count(*) FROM inbox.inbox_messages";
        world.wait("the stored messages", |world| {
            (world.value::<i64>(stored) == 100).then_some(())
        });

        // The lock lets the workers and the loop begin at the same moment.
        let holder = lock(world);
        world.execute("SELECT inbox.inbox_resume('orders')");
        world.wait_until_blocked_by(&holder);
        for number in 100..1100 {
            send_one(world, &format!("busy-{number}"), "busy", 1);
        }
        world.topic.flush();
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        world.wait("the loop to wait for the worker", |world| {
            (world.value::<i64>(waiting) == 2).then_some(())
        });
        drop(holder);

        world.settle_unaided();
        assert_eq!(effects(world, "busy"), 1100);
        expect_order(world);
        let ever_stored: i64 = world.value("SELECT count(*) FROM ever_stored");
        assert!(
            (100..700).contains(&ever_stored),
            "{ever_stored} messages were stored"
        );
    }
}
