//! A run: chaos, calm, and the check.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{Read, Seek},
    process::{Child, Command},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::sleep,
    time::{Duration, Instant},
};

use fastrand::Rng;
use inbox_test_support::{Database, start_cluster, wait_for};
use throwaway_broker::Broker;
use throwaway_cluster::Cluster;
use throwaway_proxy::{Cut, Proxy};
use tokio::runtime::Runtime;

use crate::{
    Options,
    keeper::Keeper,
    publisher::{QUEUES, look, publish},
};

/// The pause between two strikes, in milliseconds.
const PAUSE: std::ops::Range<u64> = 50..400;

/// If nothing has changed for this time, something is stuck. All retries take less than a second.
pub const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Makes a run and prints what it finds. Returns whether there are no violations.
pub fn run(options: &Options, runtime: Runtime) -> bool {
    println!("seed {}", options.seed);
    let mut run = Run::start(options, runtime, &QUEUES, include_str!("setup.sql"));
    let stop = Arc::new(AtomicBool::new(false));
    let publishing = publish(run.broker.amqp_url(), options.seed, stop.clone());
    let publishing = run.runtime.spawn(publishing);

    let end = Instant::now() + Duration::from_secs(options.duration);
    for number in 1.. {
        run.restart_consumers();
        run.wait();
        if Instant::now() > end {
            break;
        }
        run.strike(number);
    }
    run.outage(Duration::from_secs(options.outage));
    stop.store(true, Ordering::Relaxed);
    let sent = run.runtime.block_on(publishing).unwrap();
    let (ids, fates): (Vec<_>, Vec<_>) = sent.into_iter().map(|it| (it.id, it.fate)).unzip();
    let insert = "INSERT INTO sent SELECT * FROM unnest($1::text[], $2::text[])";
    let mut session = run.database.observer();
    session.execute(insert, &[&ids, &fates]).unwrap();

    run.drain();
    run.report(ids.len())
}

/// The processes of a run.
pub struct Run {
    without_inbox: bool,
    random: Rng,
    pub runtime: Runtime,
    queues: &'static [&'static str],
    consumers: Vec<Child>,
    starts: Vec<usize>,
    /// The output of the consumers: a line for each delivery, and their errors.
    deliveries: File,
    errors: File,
    kills: BTreeMap<&'static str, u32>,
    /// The calls of `inbox_take` that the library has answered, and those that it has left to SQL.
    takes: [i64; 2],
    /// Whether the proxy cuts the connection at the next COMMIT.
    cut: Arc<Mutex<Option<Cut>>>,
    proxy: Proxy,
    pub broker: Broker,
    pub database: Database,
    cluster: Arc<Cluster>,
    keeper: Keeper,
}

impl Run {
    /// Starts the servers, and consumers for these queues.
    pub fn start(
        options: &Options,
        runtime: Runtime,
        queues: &'static [&'static str],
        setup: &str,
    ) -> Self {
        let cluster = Arc::new(start_cluster());
        let database = Database::on(&cluster);
        database.execute(include_str!("pauses.sql"));
        database.execute(setup);
        database.execute(&format!(
            "ALTER DATABASE {} SET track_functions = 'all'",
            database.name()
        ));
        let broker = Broker::start().unwrap();
        runtime.block_on(look(&broker.amqp_url(), queues)).unwrap();
        let cut = Arc::new(Mutex::new(None));
        let next_cut = cut.clone();
        let port = cluster.port();
        let mut run = Self {
            without_inbox: options.without_inbox,
            random: Rng::with_seed(options.seed),
            runtime,
            queues,
            consumers: Vec::new(),
            starts: vec![0; options.consumers as usize],
            deliveries: tempfile::tempfile().unwrap(),
            errors: tempfile::tempfile().unwrap(),
            kills: BTreeMap::new(),
            takes: [0; 2],
            cut,
            proxy: Proxy::cutting(port, move || next_cut.lock().unwrap().take()).unwrap(),
            broker,
            keeper: Keeper::start(cluster.clone(), database.clone()),
            database,
            cluster,
        };
        for place in 0..options.consumers {
            let consumer = run.start_consumer(place as usize);
            run.consumers.push(consumer);
        }
        run
    }

    /// The consumers of a queue begin with different styles, and change them with each start, as in a rolling deployment.
    fn start_consumer(&mut self, place: usize) -> Child {
        self.starts[place] += 1;
        let turn = place + place / self.queues.len() + self.starts[place];
        let style = ["receive", "take", "put"][turn % 3];
        let (port, name) = (self.proxy.port(), self.database.name());
        let database = format!(
            "host=127.0.0.1 port={port} user=postgres dbname={name} application_name={style}"
        );
        Command::new(env::current_exe().unwrap())
            .args(["--queue", self.queues[place % self.queues.len()]])
            .args((!self.without_inbox).then(|| format!("--style={style}")))
            .env("DATABASE", database)
            .env("BROKER", self.broker.amqp_url())
            .stdout(self.deliveries.try_clone().unwrap())
            .stderr(self.errors.try_clone().unwrap())
            .spawn()
            .unwrap()
    }

    /// Starts those consumers again that were killed or have lost a connection.
    pub fn restart_consumers(&mut self) {
        for place in 0..self.consumers.len() {
            if self.consumers[place].try_wait().unwrap().is_some() {
                self.consumers[place] = self.start_consumer(place);
            }
        }
    }

    /// Waits for a moment before the next strike.
    pub fn wait(&mut self) {
        sleep(Duration::from_millis(self.random.u64(PAUSE)));
    }

    /// Kills something, at times while all consumers are paused. A pause must survive that.
    pub fn strike(&mut self, number: u32) {
        // Every other restart of the server is among them.
        if number % 8 != 5 {
            return self.kill(number);
        }
        self.change_all("inbox_pause");
        self.database
            .execute("INSERT INTO pause VALUES (clock_timestamp())");
        self.kill(number);
        self.restart_consumers();
        self.wait();
        self.database
            .execute("UPDATE pause SET until = clock_timestamp() WHERE until IS NULL");
        self.change_all("inbox_resume");
    }

    fn change_all(&self, function: &str) {
        let changes = format!(
            "SELECT bool_and({function}(name)) FROM (SELECT name FROM sequence_type UNION SELECT 'plain') AS consumer"
        );
        assert!(
            self.database.value::<bool>(&changes),
            "{function} has changed nothing"
        );
    }

    /// The seed decides what is killed, but not what it is doing at that moment.
    fn kill(&mut self, number: u32) {
        let what = match (number % 200, self.random.u32(..4)) {
            // It starts so slowly that consumers would wait for it most of the time.
            (15, _) => {
                self.broker.kill().unwrap();
                self.broker.start_again().unwrap();
                "broker"
            }
            (place, _) if place % 20 == 5 => {
                self.crash_server();
                self.cluster.start().unwrap();
                "server"
            }
            (_, 0) => {
                self.database.execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                     WHERE datname = current_database() AND pid <> pg_backend_pid() AND application_name <> 'pg_dump'
                     ORDER BY xact_start IS NULL, random() LIMIT 1",
                );
                "session"
            }
            (_, 1) => {
                *self.cut.lock().unwrap() = self.random.choice(Cut::ALL);
                "commit"
            }
            _ => {
                let place = self.random.usize(..self.consumers.len());
                self.consumers[place].kill().unwrap();
                "consumer"
            }
        };
        *self.kills.entry(what).or_default() += 1;
    }

    fn crash_server(&mut self) {
        self.count_takes(); // a crash resets the statistics
        self.cluster.stop_immediate().unwrap();
    }

    fn count_takes(&mut self) {
        let query = include_str!("../../support/takes.sql");
        let row = self.database.observer().query_one(query, &[]).unwrap();
        self.takes = [0, 1].map(|it| self.takes[it] + row.get::<_, i64>(it));
    }

    /// Stops the database server for a while. Consumers that end each time they need it use up the
    /// deliveries of their messages.
    fn outage(&mut self, length: Duration) {
        self.crash_server();
        let end = Instant::now() + length;
        while Instant::now() < end {
            self.restart_consumers();
            sleep(Duration::from_millis(PAUSE.start));
        }
        self.cluster.start().unwrap();
    }

    /// Waits until nothing is left in the queues, in the consumers and in the inbox. Gives up if something
    /// is stuck or lost: then the check finds it.
    fn drain(&mut self) {
        let (mut left, mut since) = (0, Instant::now());
        while since.elapsed() < STUCK_AFTER {
            self.restart_consumers();
            // A message can also have been given up because its consumers or their connections were killed.
            self.database.execute(
                "SELECT CASE WHEN last_error ~ '^the lease expired|connection|^error communicating|still running'
                     THEN inbox_retry(id) ELSE inbox_skip(id) END
                 FROM inbox_dead_letters",
            );
            match self.count_left() {
                0 => {
                    // The broker takes back what the consumers have not acknowledged.
                    self.stop_consumers();
                    if self.count_left() == 0 {
                        return;
                    }
                }
                same if same == left => {}
                other => (left, since) = (other, Instant::now()),
            }
            sleep(Duration::from_millis(200));
        }
        self.stop_consumers();
    }

    fn count_left(&self) -> i64 {
        let (queued, _) = self.look();
        let unfinished = [
            "SELECT count(*) FROM under_way",
            "SELECT count(*) FROM sequenced_message WHERE state <> 'SKIPPED'",
        ];
        let unfinished = unfinished.map(|query| self.database.value::<i64>(query));
        i64::from(queued) + unfinished.iter().sum::<i64>()
    }

    /// Kills the consumers.
    pub fn stop_consumers(&mut self) {
        for consumer in &mut self.consumers {
            consumer.kill().unwrap();
        }
        wait_for("the broker to notice", || {
            (self.look().1 == 0).then_some(())
        });
    }

    fn look(&self) -> (u32, u32) {
        let broker = self.broker.amqp_url();
        self.runtime.block_on(look(&broker, self.queues)).unwrap()
    }

    /// Prints the figures and the violations. Returns whether there are none.
    pub fn report(mut self, messages: usize) -> bool {
        self.count_takes();
        let findings = self.keeper.finish();
        let mut violations: Vec<String> = self.database.value(
            "SELECT coalesce(array_agg(v), '{}') FROM (
                 SELECT format('VIOLATED %s times: %s, for example %s', count(*), problem, min(example)) AS v
                 FROM violation GROUP BY problem) AS v",
        );
        violations.extend(findings.violations);
        let rotations: i64 = self.database.value("SELECT rotations FROM inbox_settings");
        println!(
            "{rotations} rotations, {} slow dumps restored",
            findings.restored
        );
        let pauses: i64 = self.database.value("SELECT count(*) FROM pause");
        let deliveries = read(&mut self.deliveries).lines().count();
        println!(
            "{messages} messages, {deliveries} deliveries, {pauses} pauses, kills: {:?}",
            self.kills
        );
        let [compiled, forwarded] = self.takes;
        println!("takes: {compiled} compiled, {forwarded} in SQL");
        println!("{} kinds of violations", violations.len());
        if !violations.is_empty() {
            println!("{}", violations.join("\n"));
            let errors = read(&mut self.errors);
            let last: Vec<&str> = errors.lines().rev().take(20).collect();
            println!("The last errors of the consumers:\n{}", last.join("\n"));
        }
        violations.is_empty()
    }
}

fn read(file: &mut File) -> String {
    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    text
}
