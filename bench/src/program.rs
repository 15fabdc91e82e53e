//! Starts the services of the Rust, Python and Node guides, the variants in ../rust, and ../go.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use anyhow::{Context, ensure};

use crate::{topic::Topic, workload::new_id};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Program {
    Rust,
    Python,
    Node,
    /// Rust with a hand-written inbox.
    ByHand,
    /// Rust, and one message in so many fails once.
    Failing(u32),
    /// The same, and the bulk handler names that message.
    Hinting(u32),
    /// Rust's bulk handler, and one message in so many takes 500 ms.
    Slow(u32),
    /// Rust's bulk handler with release conditions.
    Conditions,
    /// The same, and it saves the time of each message's poll.
    TimedConditions,
    /// Rust with a concurrency of 1.
    Serial,
    /// Rust, with these two arguments of ../rust/service.rs.
    Variant(&'static str, &'static str),
    /// Go, with this argument of ../go/bench.go.
    Go(&'static str),
}

/// Each guide has a service with either handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Handler {
    Simple,
    Bulk,
}

impl Handler {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Bulk => "bulk",
        }
    }
}

/// Builds the Python and Node packages, with the libraries of their examples.
pub(crate) fn build_packages() -> anyhow::Result<()> {
    for script in ["scripts/sdk/python.sh", "scripts/sdk/node.sh"] {
        let status = Command::new(script).arg("build").status().context(script)?;
        ensure!(status.success(), "{script} has failed");
    }
    Ok(())
}

/// Returns the folder of the Go program.
fn go_folder() -> anyhow::Result<PathBuf> {
    Ok(env::current_exe()?.with_file_name("../examples/bench-go"))
}

/// Builds the Go example, with ../go/bench.go instead of its main.go.
pub(crate) fn build_go() -> anyhow::Result<()> {
    let folder = go_folder()?;
    fs::create_dir_all(&folder)?;
    for name in ["go.mod", "go.sum", "consumer.go"] {
        fs::copy(Path::new("examples/go").join(name), folder.join(name))?;
    }
    fs::copy("bench/go/bench.go", folder.join("bench.go"))?;
    let mut command = Command::new("go");
    command.args(["build", "-buildvcs=false", "-o", "service"]);
    let status = command.env("CGO_ENABLED", "0").current_dir(folder).status();
    ensure!(status.context("go")?.success(), "go build has failed");
    Ok(())
}

impl Program {
    /// The process reads the topic from its beginning, in a new consumer group.
    pub(crate) fn start(
        self,
        handler: Handler,
        topic: &Topic,
        database_url: &str,
    ) -> anyhow::Result<Running> {
        let rust = env::current_exe()?.with_file_name("service-of-the-bench");
        let examples = rust.with_file_name("../examples");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        match self {
            Self::Rust => command.arg(rust).arg(handler.name()),
            Self::ByHand => command.arg(rust).args([handler.name(), "by-hand"]),
            Self::Failing(one_in) => {
                command
                    .arg(rust)
                    .args([handler.name(), "failing", &one_in.to_string()])
            }
            Self::Hinting(one_in) => {
                command
                    .arg(rust)
                    .args([handler.name(), "hinting", &one_in.to_string()])
            }
            Self::Slow(one_in) => {
                command
                    .arg(rust)
                    .args([handler.name(), "slow", &one_in.to_string()])
            }
            Self::Conditions => command.arg(rust).args([handler.name(), "conditions"]),
            Self::TimedConditions => command.arg(rust).args([handler.name(), "timed-conditions"]),
            Self::Serial => command.arg(rust).args([handler.name(), "serial"]),
            Self::Variant(service, variant) => command.arg(rust).args([service, variant]),
            Self::Go(variant) => command.arg(go_folder()?.join("service")).arg(variant),
            Self::Python => {
                let guide = copy_guide("python", handler, &examples.join("python"))?;
                command.args([examples.join("python/bin/python"), guide.join("service.py")])
            }
            Self::Node => {
                let guide = copy_guide("node", handler, &examples.join("typescript"))?;
                command.arg("node").arg(guide.join("service.mjs"))
            }
        };
        command
            .env("DATABASE_URL", database_url)
            .env("BROKERS", &topic.brokers)
            .env("TOPIC", &topic.name)
            .env("PAYLOAD_BYTES", topic.payload_bytes.to_string())
            .env("GROUP", new_id());
        Ok(Running(command.spawn()?))
    }
}

/// Copies a guide's files, which the build script has saved, to their libraries. Returns the folder of the copies.
fn copy_guide(language: &str, handler: Handler, libraries: &Path) -> anyhow::Result<PathBuf> {
    let guide = match handler {
        Handler::Simple => language.to_owned(),
        Handler::Bulk => format!("{language}-bulk"),
    };
    let folder = libraries.join("bench").join(&guide);
    fs::create_dir_all(&folder)?;
    for file in fs::read_dir(Path::new(env!("OUT_DIR")).join(guide))? {
        let file = file?;
        fs::copy(file.path(), folder.join(file.file_name()))?;
    }
    Ok(folder)
}

/// The process is killed when this is dropped.
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn ensure_alive(&mut self) -> anyhow::Result<()> {
        ensure!(self.0.try_wait()?.is_none(), "the service has ended");
        Ok(())
    }

    /// Returns the largest resident size so far.
    pub(crate) fn peak_megabytes(&self) -> anyhow::Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0.id()))?;
        let mut words = status.split_whitespace().skip_while(|it| *it != "VmHWM:");
        Ok(words.nth(1).context("no peak memory")?.parse::<u64>()? / 1024)
    }

    pub(crate) fn kill(&mut self) {
        // The process may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}
