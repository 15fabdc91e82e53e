//! A throwaway Kafka broker, and the Spring programs that read from it.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    thread::sleep,
    time::{Duration, Instant},
};

use crate::{PATIENCE, free_ports};

/// For a JVM that starts quickly and stays small, but is slower in the long run.
pub const SMALL_JVM: [&str; 4] = [
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-Xmx384m",
];

/// The supervisor of a broker. Its arguments start a JVM, and each line of its input restarts the
/// broker. When the owner ends in any way, the pipe is closed, and the supervisor cleans up.
const SUPERVISOR: &str = r#"
"$@" kafka.tools.StorageTool format --cluster-id dGhyb3dhd2F5LWJyb2tlcg --config server.properties
while :; do
    { "$@" kafka.Kafka server.properties & echo $! >pid; wait $! || [ $? = 143 ] || echo "$FAILED"; } &
    read -r _ || break
    kill "$(cat pid)" && rm pid
    wait
done
until [ -s pid ]; do sleep 0.1; done
kill -KILL "$(cat pid)"
wait
rm -rf "$PWD"
"#;

const STARTED: &str = "Kafka Server started";
const FAILED: &str = "the broker has failed";

/// A single Kafka node in KRaft mode, on the loopback interface. It is removed when this value is
/// dropped.
#[derive(Debug)]
pub struct Kafka {
    port: u16,
    log: PathBuf,
    supervisor: Child,
}

impl Kafka {
    /// Starts a broker with these options for its JVM. Returns when it accepts connections.
    pub fn start(jvm_options: &[&str]) -> io::Result<Self> {
        static FOLDER: Built = OnceLock::new();
        let jars = built(&FOLDER, "setup/kafka.sh", &[])?.join("jars/*");
        let folder = tempfile::Builder::new().prefix("kafka-").tempdir()?;
        let [port, controller, _] = free_ports()?;
        let settings = folder.path().join("server.properties");
        fs::write(settings, properties(port, controller))?;
        let log = folder.path().join("broker.log");
        let output = File::create(&log)?;
        // In a session of its own, it gets a fair share of a busy machine, and Ctrl-C does not end it before it has cleaned up.
        let supervisor = Command::new("setsid")
            .args(["/bin/sh", "-c", SUPERVISOR, "throwaway-kafka", "java"])
            .args(jvm_options)
            .args([
                "-Djava.io.tmpdir=.",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
                "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info",
                "-cp",
            ])
            .arg(jars)
            .env("FAILED", FAILED)
            .current_dir(folder.keep())
            .stdin(Stdio::piped())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let kafka = Self {
            port,
            log,
            supervisor,
        };
        kafka.wait_for_start(0)?;
        Ok(kafka)
    }

    /// Returns the value for `bootstrap.servers`. It never changes.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Stops the broker and starts it again. Returns when it accepts connections.
    pub fn restart(&self) -> io::Result<()> {
        let starts = fs::read_to_string(&self.log)?.matches(STARTED).count();
        let pipe = self.supervisor.stdin.as_ref();
        writeln!(pipe.ok_or(io::ErrorKind::BrokenPipe)?)?;
        self.wait_for_start(starts)
    }

    fn wait_for_start(&self, earlier_starts: usize) -> io::Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let log = fs::read_to_string(&self.log)?;
            if log.matches(STARTED).count() > earlier_starts {
                return Ok(());
            }
            if log.contains(FAILED) || Instant::now() > deadline {
                return Err(io::Error::other(log));
            }
            sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        // A destructor cannot report an error.
        let _ = self.supervisor.wait();
    }
}

/// The long timeouts keep a busy machine from fencing the only broker.
fn properties(port: u16, controller: u16) -> String {
    format!(
        "process.roles=broker,controller
         node.id=1
         controller.quorum.voters=1@127.0.0.1:{controller}
         controller.listener.names=CONTROLLER
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
         log.dirs=data
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
         allow.everyone.if.no.acl.found=true
         auto.create.topics.enable=false
         offsets.topic.replication.factor=1
         offsets.topic.num.partitions=1
         transaction.state.log.replication.factor=1
         transaction.state.log.min.isr=1
         transaction.state.log.num.partitions=1
         group.initial.rebalance.delay.ms=0
         log.cleaner.dedupe.buffer.size=2097152
         broker.session.timeout.ms=120000
         initial.broker.registration.timeout.ms=300000"
    )
}

/// A version of Spring Boot. Each has a class path with the starter, JPA, Spring Kafka and the
/// tests' programs. Version 4 also has the example and the benchmark.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Boot {
    /// Spring Boot 3.5.
    Three,
    /// Spring Boot 4.
    Four,
}

impl Boot {
    /// Returns a command that runs a main class. It is killed when the thread that starts it ends.
    pub fn command(self, jvm_options: &[&str], class: &str) -> io::Result<Command> {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "java"])
            .args(jvm_options)
            .args(["-cp", &self.class_path()?, class]);
        Ok(command)
    }

    /// Builds what is out of date, and returns the class path.
    pub fn class_path(self) -> io::Result<String> {
        static FOLDER: Built = OnceLock::new();
        let folder = built(&FOLDER, "sdk/spring.sh", &["build"])?.display();
        let boot = match self {
            Self::Three => "boot3",
            Self::Four => "boot4",
        };
        Ok(format!("{folder}/{boot}/classes:{folder}/{boot}/jars/*"))
    }
}

/// Returns the class path of Spring Boot 4.
pub fn spring_class_path() -> io::Result<String> {
    Boot::Four.class_path()
}

type Built = OnceLock<Result<PathBuf, String>>;

/// Runs a script of `scripts/` once, and returns the folder that it prints.
fn built(folder: &'static Built, script: &str, arguments: &[&str]) -> io::Result<&'static Path> {
    let folder = folder.get_or_init(|| {
        let script = format!("{}/../../scripts/{script}", env!("CARGO_MANIFEST_DIR"));
        let output = Command::new(&script).args(arguments).output();
        let output = output.map_err(|error| format!("{script}: {error}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
    });
    folder.as_deref().map_err(|it| io::Error::other(&**it))
}
