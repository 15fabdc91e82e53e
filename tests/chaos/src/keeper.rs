//! Does housekeeping all the time, as if each table was full. Meanwhile it takes slow dumps, restores them on another server, and checks
//! that each effect in a dump has its claim.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle, sleep},
    time::{Duration, Instant},
};

use inbox_test_support::{
    Database,
    dump::{BALLAST, SlowDump},
};
use postgres::{Client, Error, NoTls};
use throwaway_cluster::Cluster;

use crate::run::STUCK_AFTER;

const PAUSE: Duration = Duration::from_millis(50);

/// What the keeper has seen.
#[derive(Debug, Default)]
pub struct Findings {
    pub restored: u32,
    pub violations: Vec<String>,
}

/// The thread of the keeper.
pub struct Keeper {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Findings>,
}

impl Keeper {
    pub fn start(cluster: Arc<Cluster>, database: Database) -> Self {
        database.execute(BALLAST);
        database.execute("UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size'");
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let thread = thread::spawn(move || {
            let copies = Cluster::builder().fsync(false).start().unwrap();
            let mut findings = Findings::default();
            loop {
                // Nothing is killed after the stop, so the last dump must succeed.
                let is_last = is_stopped.load(Ordering::Relaxed);
                let result = dump_while_packing(&cluster, &database)
                    .and_then(|dump| dump.restore(&copies).map_err(Failure::of_dump));
                match result {
                    Ok(copy) => findings.check(&copies, &copy),
                    Err(Failure::Killed(_)) if !is_last => sleep(4 * PAUSE),
                    Err(Failure::Killed(error) | Failure::Violation(error)) => {
                        findings.violate(&error)
                    }
                }
                if is_last || !findings.violations.is_empty() {
                    return findings;
                }
            }
        });
        Self { stop, thread }
    }

    pub fn finish(self) -> Findings {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

impl Findings {
    fn check(&mut self, copies: &Cluster, copy: &Database) {
        let problem = "SELECT min(p) FROM (
            SELECT 'a dump has an effect without its claim: ' || id FROM unclaimed
            UNION ALL SELECT 'inbox_check() of a dump: ' || c FROM inbox_check() AS c) AS problems (p)";
        if let Some(problem) = copy.value::<Option<String>>(problem) {
            self.violate(&problem);
        }
        self.restored += 1;
        copies
            .sql(
                "postgres",
                &format!("DROP DATABASE {} (FORCE)", copy.name()),
            )
            .unwrap();
    }

    fn violate(&mut self, problem: &str) {
        self.violations.push(format!("VIOLATED: {problem}"));
    }
}

enum Failure {
    /// The test may have killed the session or the server.
    Killed(String),
    Violation(String),
}

impl Failure {
    fn of_dump(error: String) -> Self {
        if error.contains("ERROR:") {
            Self::Violation(error)
        } else {
            Self::Killed(error)
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.as_db_error() {
            Some(error) if error.severity() == "ERROR" => {
                Self::Violation(format!("housekeeping: {error}"))
            }
            _ => Self::Killed(error.to_string()),
        }
    }
}

/// Returns a dump after whose snapshot a table was packed, which housekeeping would now like to truncate.
fn dump_while_packing(cluster: &Cluster, database: &Database) -> Result<SlowDump, Failure> {
    let mut session = Client::connect(database.dsn(), NoTls)?;
    let generation: i64 = session
        .query_one("SELECT rotations FROM inbox_settings", &[])?
        .get(0);
    keep_house_until(&mut session, &format!("generation > {generation} + 1"))?;
    let dump = SlowDump::start(cluster, database, &[]);
    keep_house_until(&mut session, "packed_at IS NOT NULL")?;
    for _ in 0..10 {
        keep_house(&mut session)?;
    }
    Ok(dump)
}

fn keep_house_until(session: &mut Client, condition: &str) -> Result<(), Failure> {
    let start = Instant::now();
    while !session
        .query_one(&format!("SELECT {condition} FROM inbox_claim_ring"), &[])?
        .get::<_, bool>(0)
    {
        if start.elapsed() > STUCK_AFTER {
            return Err(Failure::Violation(format!(
                "housekeeping never gets to {condition}"
            )));
        }
        keep_house(session)?;
    }
    Ok(())
}

fn keep_house(session: &mut Client) -> Result<(), Error> {
    sleep(PAUSE);
    session.batch_execute("SELECT inbox_claim('keeper', gen_random_uuid())")?;
    session.batch_execute("SELECT inbox_housekeeping()")
}
