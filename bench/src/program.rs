//! Starts the services of the Rust, Python and Node guides, and the variants in ../rust.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use anyhow::{Context, ensure};

use crate::{topic::Topic, workload::new_id};

/// What the guides print.
pub(crate) const CONCURRENCY: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Program {
    ByHand,
    Rust,
    RustWithBatches,
    Python,
    Node,
}

/// Builds the Python and Node packages, with the libraries of their examples.
pub(crate) fn build_packages() -> anyhow::Result<()> {
    for script in ["scripts/sdk/python.sh", "scripts/sdk/node.sh"] {
        let status = Command::new(script).arg("build").status().context(script)?;
        ensure!(status.success(), "{script} has failed");
    }
    Ok(())
}

impl Program {
    /// It reads the topic from its beginning, in a new consumer group.
    pub(crate) fn start(
        self,
        concurrency: usize,
        topic: &Topic,
        database_url: &str,
    ) -> anyhow::Result<Running> {
        let rust = env::current_exe()?.with_file_name("service-of-the-bench");
        let examples = rust.with_file_name("../examples");
        let number = &concurrency.to_string();
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        match self {
            Self::ByHand => command.arg(rust).args(["by-hand", number]),
            Self::Rust if concurrency == CONCURRENCY => command.arg(rust),
            Self::Rust => command.arg(rust).args(["single", number]),
            Self::RustWithBatches => command.arg(rust).args(["batches", number]),
            Self::Python => {
                let service = copy_guide("python/service.py", &examples.join("python"))?;
                set_concurrency(&service, "concurrency=", concurrency)?;
                command.arg(examples.join("python/bin/python")).arg(service)
            }
            Self::Node => {
                let service = copy_guide("node/service.mjs", &examples.join("typescript"))?;
                set_concurrency(&service, "concurrency: ", concurrency)?;
                command.arg("node").arg(service)
            }
        };
        command
            .env("DATABASE_URL", database_url)
            .env("BROKERS", &topic.brokers)
            .env("TOPIC", &topic.name)
            .env("GROUP", new_id());
        Ok(Running(command.spawn()?))
    }
}

/// Copies a service and its handler, which the build script has saved, to their libraries. Returns the service's copy.
fn copy_guide(service: &str, libraries: &Path) -> anyhow::Result<PathBuf> {
    let folder = libraries.join("bench");
    let copy = folder.join(service);
    fs::create_dir_all(copy.with_file_name(""))?;
    for file in [service, &service.replace("service", "handler")] {
        fs::copy(Path::new(env!("OUT_DIR")).join(file), folder.join(file))?;
    }
    Ok(copy)
}

fn set_concurrency(service: &Path, option: &str, concurrency: usize) -> anyhow::Result<()> {
    let [printed, wanted] = [CONCURRENCY, concurrency].map(|it| format!("{option}{it}"));
    let code = fs::read_to_string(service)?;
    ensure!(code.contains(&printed), "the guide lacks `{printed}`");
    Ok(fs::write(service, code.replace(&printed, &wanted))?)
}

/// The process is killed when this is dropped.
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn ensure_alive(&mut self) -> anyhow::Result<()> {
        ensure!(self.0.try_wait()?.is_none(), "the service has ended");
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
