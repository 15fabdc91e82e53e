//! A child process that is killed when it is dropped.

use std::{
    io::{BufRead, BufReader, Read, Write},
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::Duration,
};

/// Only a failing test waits that long.
pub const PATIENCE: Duration = Duration::from_secs(120);

pub struct Process {
    child: Child,
    output: Receiver<String>,
}

fn forward(pipe: impl Read + Send + 'static, to: impl FnMut(String) + Send + 'static) {
    thread::spawn(|| {
        BufReader::new(pipe)
            .lines()
            .map_while(Result::ok)
            .for_each(to)
    });
}

impl Process {
    /// Its standard error is shown if the test fails.
    pub fn start(command: &mut Command) -> Self {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let (lines, output) = channel();
        forward(child.stdout.take().unwrap(), move |line| {
            drop(lines.send(line))
        });
        forward(child.stderr.take().unwrap(), |line| eprintln!("    {line}"));
        Self { child, output }
    }

    /// Returns `None` if the process has ended.
    pub fn read_line(&self) -> Option<String> {
        let line = self.output.recv_timeout(PATIENCE);
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "the process hangs");
        line.ok()
    }

    /// Returns the answer, or `None` if the process has ended.
    pub fn ask(&mut self, line: &str) -> Option<String> {
        writeln!(self.child.stdin.as_ref()?, "{line}").ok()?;
        self.read_line()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
