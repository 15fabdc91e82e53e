//! A stream that never ends: customers whose messages arrive in the right order. Consumers are killed and
//! take over each other's queues, and some handlers fail. The order must stay.

use std::time::Instant;

use tokio::runtime::Runtime;

use crate::{
    Options,
    publisher::{Sent, send_until_confirmed},
    run::{Run, STUCK_AFTER},
};

/// All messages of a customer are in the same queue. It has one active consumer at a time.
const QUEUES: [&str; 3] = ["customer0", "customer1", "customer2"];

const CUSTOMERS: usize = 1_000;

/// The next strike waits for so many effects. Otherwise a busy machine would only restart what was killed.
const EFFECTS_UNTIL_STRIKE: usize = 250;

/// Makes a run and prints what it finds. Returns whether there are no violations.
pub fn run(options: &Options, messages: usize, runtime: Runtime) -> bool {
    println!("seed {}", options.seed);
    let mut run = Run::start(options, runtime, &QUEUES, include_str!("stream.sql"));
    let steps = messages / CUSTOMERS;
    let publishing = run
        .runtime
        .spawn(publish(run.broker.amqp_url(), steps, steps / 2));

    // One message fails until the gate opens. It holds back its own customer, and nobody else.
    let held_back = steps - steps / 2 + 1;
    let mut is_complete = strike_until(&mut run, steps * CUSTOMERS - held_back);
    run.database.execute("UPDATE gate SET is_open = true");
    is_complete = is_complete && strike_until(&mut run, steps * CUSTOMERS);
    publishing.abort();
    run.stop_consumers();
    run.report(steps * CUSTOMERS) && is_complete
}

/// Publishes a message of each customer, then the next one of each, and so on. If a part has to be sent
/// again, the order of each customer stays.
async fn publish(broker: String, steps: usize, held: usize) {
    for step in 1..=steps {
        let message = |customer| Sent {
            id: format!("{}/{step}/{customer}", QUEUES[customer % QUEUES.len()]),
            fate: match customer {
                0 if step == held => "held",
                _ if (customer + step).is_multiple_of(50) => "busy",
                _ => "sturdy",
            },
        };
        let batch: Vec<Sent> = (0..CUSTOMERS).map(message).collect();
        send_until_confirmed(&broker, &QUEUES, &batch.iter().collect::<Vec<_>>()).await;
    }
}

/// Kills things until there are this many effects. Returns `false` if something is stuck.
fn strike_until(run: &mut Run, wanted: usize) -> bool {
    let (mut effects, mut since) = (0, Instant::now());
    let (mut number, mut next_strike) = (0, 0);
    loop {
        run.restart_consumers();
        run.wait();
        // As an operator does it. The later messages of these customers wait for the dead letters.
        run.database
            .execute("SELECT inbox_retry(id) FROM inbox_dead_letters");
        let now: i64 = run.database.value("SELECT count(*) FROM step");
        let now = usize::try_from(now).unwrap();
        if now >= wanted {
            return true;
        }
        if now != effects {
            (effects, since) = (now, Instant::now());
        } else if since.elapsed() > STUCK_AFTER {
            println!("stuck: {now} effects instead of {wanted}");
            return false;
        }
        if now >= next_strike {
            let strike = Instant::now();
            number += 1;
            run.strike(number);
            since += strike.elapsed(); // a server may have needed this time to start
            next_strike = now + EFFECTS_UNTIL_STRIKE;
        }
    }
}
