//! Batches and bulk handlers are only shortcuts: for random messages, `process_batch` must leave what `process` leaves.
//! `BATCH_SEEDS=200` tries more lists.

use std::env;

use crate::{contention::Rival, driver::Trait, message::Message, run::Run};

/// A handler meets its fault at every call, because a batch may call it more often.
const FAULTS: [&str; 12] = [
    "raise",
    "sql_error",
    "deferred",
    "swallow",
    "commit",
    "rollback",
    "panic",
    "permanent",
    "postpone",
    "wrapped_permanent",
    "wrapped_postpone",
    "disconnect",
];

/// These handlers update a row that another service holds. The last two catch the errors of that update.
const CONTENTION: [&str; 3] = ["contended", "contended_caught", "contended_at_commit"];

/// What the random lists can contain.
struct Mix {
    contexts: &'static [&'static str],
    faults: Vec<&'static str>,
    /// How many of the first messages can get a fault.
    reach: usize,
    seeds: u64,
}

/// SplitMix64.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % u64::try_from(limit).unwrap()).unwrap()
    }
}

fn declare(run: &mut Run, consumer: &str, ordering: &str) {
    let arguments = match ordering {
        "plain" => return,
        "conditions" => format!(
            r#"'30 days', '[{{"type": "{consumer}.1"}},
                {{"type": "{consumer}.2", "releaseCondition": {{"predecessor": "{consumer}.1"}}}},
                {{"type": "{consumer}.3", "releaseCondition": {{"predecessor": "{consumer}.2"}}}}]'"#
        ),
        _ => format!("ordering => '{ordering}'"),
    };
    run.execute(&format!(
        "SELECT inbox.inbox_declare_sequence('{consumer}', {arguments})"
    ));
}

/// Returns three steps of each context, a little out of order, with duplicates and sometimes an invalid message.
fn deliveries(dice: &mut Dice, mix: &Mix, consumer: &str, ordering: &str) -> Vec<Message> {
    let mut list = Vec::new();
    let in_each_context = |step| mix.contexts.iter().map(move |&it| (step, it));
    for (step, context) in (1..=3).flat_map(in_each_context) {
        list.push(Message {
            consumer: consumer.into(),
            id: Some(format!("{context}{step}")),
            context: (ordering != "plain").then(|| context.into()),
            payload: (dice.below(5) > 0).then(|| format!(r"é\{context}{step}").into()),
            kind: Some(format!("{consumer}.{step}")),
            position: (ordering == "position").then_some(step),
            headers: (dice.below(2) > 0).then(|| format!(r#"{{"step": "{step}"}}"#)),
            key: (dice.below(2) > 0).then(|| context.into()),
        });
    }
    for _ in 0..dice.below(3) {
        let length = list.len();
        list.swap(dice.below(length), dice.below(length));
    }
    for _ in 0..dice.below(3) {
        let copy = list[dice.below(list.len())].clone();
        list.insert(dice.below(list.len()), copy);
    }
    if dice.below(5) == 0 {
        let at = dice.below(list.len());
        list[at].id = Some("i".repeat(3000));
    }
    list
}

/// Returns the effects and the stored messages as lines of text, without the consumer's name.
fn state(run: &mut Run, consumer: &str) -> Vec<String> {
    let lines: Vec<String> = run.value(&format!(
        r#"SELECT ARRAY(
               SELECT 'effect ' || (id, context, payload, type, "position", headers, key, attempts)::text FROM effect
               WHERE consumer = '{consumer}' ORDER BY coalesce(context, id), entry
           ) || ARRAY(
               SELECT 'stored ' || (CASE WHEN m.invalid IS NULL THEN m.idempotence_id END, v.status, m.attempts,
                   m.payload, m.is_tombstone, m.message_key, m.headers)::text
               FROM inbox.inbox_messages v JOIN inbox.sequenced_message m USING (id) WHERE v.name = '{consumer}' ORDER BY 1
           ) || ARRAY(SELECT 'total ' || n FROM total)"#
    ));
    lines.iter().map(|it| it.replace(consumer, "")).collect()
}

/// Plays the list of this seed to a new consumer. Returns the outcomes and the state, also after a poll without faults.
fn play(run: &mut Run, mix: &Mix, ordering: &str, seed: u64, is_batch: bool) -> Vec<String> {
    let (dice, consumer) = (&mut Dice(seed), &format!("{ordering}-{seed}-{is_batch}"));
    declare(run, consumer, ordering);
    let messages = deliveries(dice, mix, consumer, ordering);
    for _ in 0..dice.below(3) {
        run.plan_always(&messages[dice.below(mix.reach)], CONTENTION[dice.below(3)]);
    }
    for _ in 0..dice.below(3) {
        run.plan_always(
            &messages[dice.below(mix.reach)],
            mix.faults[dice.below(mix.faults.len())],
        );
    }

    let _rival = Rival::start(&run.database);
    let mut seen = Vec::new();
    for message in &messages {
        let is_text = message.payload.is_some() && dice.below(2) == 0;
        let suffix = if is_text { "_text" } else { "" };
        if is_batch {
            run.insist(&format!("queue{suffix}"), message);
        } else {
            seen.push(run.outcome(&format!("deliver{suffix}"), message));
        }
    }
    if is_batch {
        seen = run.deliver_queue(&messages[0]);
    }
    seen.extend(state(run, consumer));
    run.execute("DELETE FROM fault");
    run.settle(consumer);
    seen.extend(state(run, consumer));
    run.execute("SELECT inbox.inbox_reset(); DELETE FROM effect");
    seen
}

pub fn a_batch_leaves_what_single_messages_leave(run: &mut Run, ordering: &str) {
    // Only the first four messages are sure to be in a batch.
    let mix = Mix {
        contexts: &["a", "b"],
        faults: FAULTS.to_vec(),
        reach: 4,
        seeds: 5,
    };
    compare(run, &mix, ordering);
}

/// With more than eight messages, the parts of a failed list are lists too.
pub fn compare_lists(run: &mut Run, ordering: &str) {
    let mut faults = FAULTS.to_vec();
    if run.example.has(Trait::RawConnection) {
        // Ending the transaction then fails the whole list.
        faults.retain(|it| !["commit", "rollback"].contains(it));
    }
    let mix = Mix {
        contexts: &["a", "b", "c", "d"],
        faults,
        reach: 12,
        seeds: 3,
    };
    compare(run, &mix, ordering);
}

fn compare(run: &mut Run, mix: &Mix, ordering: &str) {
    let count = env::var("BATCH_SEEDS").map_or(mix.seeds, |it| it.parse().unwrap());
    // Each ordering gets other seeds.
    let start = 1000 * ordering.bytes().map(u64::from).sum::<u64>();
    for seed in start..start + count {
        let single = play(run, mix, ordering, seed, false);
        let batch = play(run, mix, ordering, seed, true);
        assert!(
            batch == single,
            "seed {seed}: one by one {single:#?}, but as a batch {batch:#?}"
        );
    }
}
