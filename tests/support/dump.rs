//! A real `pg_dump` that is held in a table that comes before those of the inbox.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read},
    process::{Child, ChildStdout, Stdio},
};

use throwaway_cluster::Cluster;

use crate::Database;

/// Creates the table in which a [`SlowDump`] stops. It is larger than the buffer of a pipe.
pub const BALLAST: &str =
    "CREATE TABLE ballast AS SELECT repeat('x', 1000) FROM generate_series(1, 2000)";

/// A dump that has its snapshot, and cannot go on because nobody reads its output.
#[derive(Debug)]
pub struct SlowDump {
    process: Child,
    output: BufReader<ChildStdout>,
    script: String,
}

impl SlowDump {
    /// Returns when `pg_dump` has reached the table of [`BALLAST`], or has failed.
    pub fn start(cluster: &Cluster, database: &Database, options: &[&str]) -> Self {
        let mut command = cluster.command("pg_dump");
        command.args(options).arg(database.name());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let mut script = String::new();
        while !script.ends_with("COPY public.ballast (repeat) FROM stdin;\n")
            && output.read_line(&mut script).unwrap() > 0
        {}
        Self {
            process,
            output,
            script,
        }
    }

    /// Lets the dump finish, and restores it into a new database. Returns the error output if `pg_dump` fails.
    pub fn restore(mut self, cluster: &Cluster) -> Result<Database, String> {
        self.output.read_to_string(&mut self.script).unwrap();
        let errors = io::read_to_string(self.process.stderr.take().unwrap()).unwrap();
        if !self.process.wait().unwrap().success() {
            return Err(errors);
        }
        let copy = Database::bare_on(cluster);
        let file = cluster.socket_dir().join(copy.name());
        fs::write(&file, &self.script).unwrap();
        let options = [
            "-Xq",
            "-vON_ERROR_STOP=1",
            "-f",
            file.to_str().unwrap(),
            copy.name(),
        ];
        cluster.run("psql", options).unwrap();
        fs::remove_file(file).unwrap();
        Ok(copy)
    }
}

impl Drop for SlowDump {
    fn drop(&mut self) {
        // It has usually ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
