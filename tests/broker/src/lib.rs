//! Throwaway RabbitMQ nodes: real brokers in a temporary folder. [`kafka`] has the same for Kafka.
//!
//! A node has its own folder, name, ports and port mapper, so a RabbitMQ of the system is neither
//! used nor touched. It runs Debian's `rabbitmq-server`, or the one that the environment variable
//! `RABBITMQ_SERVER` names.
//!
//! ```no_run
//! use throwaway_broker::Broker;
//!
//! let broker = Broker::start()?;
//! println!("connect to {}", broker.amqp_url());
//! # Ok::<(), std::io::Error>(())
//! ```

pub mod awkward;
pub mod kafka;

use std::{
    env,
    fs::{self, File},
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

const DEBIAN_SERVER: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";

/// The supervisor of a node. `$1` is `rabbitmq-server`.
///
/// It starts and kills the node on demand. When the owner drops the broker, or ends in any other
/// way, the pipe is closed: then the supervisor kills everything and removes the folder.
const SUPERVISOR: &str = r#"
epmd &
mapper=$!
until epmd -names; do sleep 0.1; done >/dev/null 2>&1
while read -r command; do
    if [ "$command" = start ]; then
        "$1" &
        node=$!
    elif [ "$node" ]; then
        kill -KILL "$node"
        wait "$node"
        node=
    fi
done
kill -KILL "$mapper" $node
wait
rm -rf "$PWD"
"#;

/// One scheduler that does not spin while it waits, and no listener for other machines.
const VM_ARGUMENTS: &str = "+S 1:1 +SDcpu 1:1 +SDio 1 +sbwt none +sbwtdcpu none +sbwtdio none \
                            -kernel inet_dist_use_interface {127,0,0,1}";

/// How long a node may take to start or to end. A busy machine must not fail a test.
const PATIENCE: Duration = Duration::from_secs(300);

/// A node writes the register of its quorum queues half a second after the last declaration. If it
/// is killed before that, it never finds their messages again.
const REGISTERED_AFTER: Duration = Duration::from_secs(1);

/// A RabbitMQ node. It is removed when this value is dropped.
#[derive(Debug)]
pub struct Broker {
    port: u16,
    folder: PathBuf,
    supervisor: Child,
}

impl Broker {
    /// Starts a node. Returns when it accepts connections.
    pub fn start() -> io::Result<Self> {
        let server = env::var("RABBITMQ_SERVER").unwrap_or_else(|_| DEBIAN_SERVER.to_owned());
        if !Path::new(&server).is_file() {
            let problem = format!("{server} is missing: install the package rabbitmq-server");
            return Err(io::Error::new(io::ErrorKind::NotFound, problem));
        }
        let folder = tempfile::Builder::new()
            .prefix("rabbitmq-")
            .tempdir()?
            .keep();
        let ports = free_ports()?;
        let broker = Self {
            port: ports[0],
            supervisor: supervisor(&server, &folder, ports)?,
            folder,
        };
        broker.start_again()?;
        Ok(broker)
    }

    /// Returns the address to connect to. It never changes.
    pub fn amqp_url(&self) -> String {
        format!("amqp://guest:guest@127.0.0.1:{}/%2f", self.port)
    }

    /// Kills the node with SIGKILL. Its durable queues are there again after
    /// [`start_again`](Self::start_again).
    pub fn kill(&self) -> io::Result<()> {
        sleep(REGISTERED_AFTER);
        self.command("kill")?;
        self.wait_until(|| TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).is_err())
    }

    /// Starts a killed node. Returns when it accepts connections.
    pub fn start_again(&self) -> io::Result<()> {
        self.command("start")?;
        self.wait_until(|| speaks_amqp(self.port).unwrap_or(false))
    }

    fn command(&self, command: &str) -> io::Result<()> {
        let mut pipe = self
            .supervisor
            .stdin
            .as_ref()
            .ok_or(io::ErrorKind::BrokenPipe)?;
        writeln!(pipe, "{command}")
    }

    fn wait_until(&self, is_done: impl Fn() -> bool) -> io::Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while !is_done() {
            if Instant::now() > deadline {
                let log = fs::read_to_string(self.folder.join("node.log"))?;
                return Err(io::Error::new(io::ErrorKind::TimedOut, log));
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        // A destructor cannot report an error.
        let _ = self.supervisor.wait();
    }
}

fn supervisor(server: &str, folder: &Path, ports: [u16; 3]) -> io::Result<Child> {
    let log = File::create(folder.join("node.log"))?;
    let [amqp, distribution, port_mapper] = ports.map(|port| port.to_string());
    // In a session of its own, it gets a fair share of a busy machine, and Ctrl-C does not end it before it has cleaned up.
    let mut command = Command::new("setsid");
    command
        .args(["/bin/sh", "-c", SUPERVISOR, "throwaway-broker", server])
        .current_dir(folder)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap_or_default())
        .env("HOME", folder)
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_EPMD_PORT", port_mapper)
        .env("RABBITMQ_NODENAME", format!("throwaway-{amqp}@localhost"))
        .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
        .env("RABBITMQ_NODE_PORT", amqp)
        .env("RABBITMQ_DIST_PORT", distribution)
        .env("RABBITMQ_LOGS", "-")
        .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", VM_ARGUMENTS)
        // With both, the script becomes the node instead of waiting for it.
        .env("RABBITMQ_ALLOW_INPUT", "1")
        .env("RABBITMQ_SERVER_START_ARGS", "-noinput");
    // The configuration files do not exist, so everything has its default.
    for name in [
        "MNESIA_BASE",
        "LOG_BASE",
        "PID_FILE",
        "FEATURE_FLAGS_FILE",
        "PLUGINS_EXPAND_DIR",
        "GENERATED_CONFIG_DIR",
        "CONF_ENV_FILE",
        "CONFIG_FILE",
        "ADVANCED_CONFIG_FILE",
        "ENABLED_PLUGINS_FILE",
    ] {
        command.env(format!("RABBITMQ_{name}"), folder.join(name));
    }
    command.spawn()
}

/// Returns ports that are free now. They are below Linux's range for outgoing connections, which
/// could otherwise take the port of a killed node.
fn free_ports() -> io::Result<[u16; 3]> {
    let free = || loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, fastrand::u16(20_000..32_000))) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            listener => return listener,
        }
    };
    // All three are open at the same time, so they differ.
    let listeners = [free()?, free()?, free()?];
    let mut ports = [0; 3];
    for (port, listener) in ports.iter_mut().zip(&listeners) {
        *port = listener.local_addr()?.port();
    }
    Ok(ports)
}

/// Returns whether the broker answers as it does when it accepts connections.
fn speaks_amqp(port: u16) -> io::Result<bool> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"AMQP\0\0\x09\x01")?;
    let mut frame_type = [0];
    stream.read_exact(&mut frame_type)?;
    Ok(frame_type == [1])
}
