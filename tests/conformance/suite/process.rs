//! A child process that is killed when it is dropped.

use std::{
    io::{BufRead, BufReader, Read, Write},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
    thread,
    time::Duration,
};

use inbox_test_support::wait_for;

/// Only a failing test waits that long.
pub const PATIENCE: Duration = Duration::from_secs(120);

pub struct Process {
    child: Child,
    output: Receiver<String>,
    log: Arc<Mutex<String>>,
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
        let log = Arc::<Mutex<String>>::default();
        let writer = log.clone();
        forward(child.stderr.take().unwrap(), move |line| {
            eprintln!("    {line}");
            writer.lock().unwrap().extend([&line, "\n"]);
        });
        Self { child, output, log }
    }

    /// Waits until its standard error contains the text, and returns all of it.
    pub fn log_with(&self, text: &str) -> String {
        self.log_with_times(text, 1)
    }

    pub fn log_with_times(&self, text: &str, times: usize) -> String {
        wait_for(&format!("{text:?} in the log"), || {
            let log = self.log.lock().unwrap();
            (log.matches(text).count() >= times).then(|| log.clone())
        })
    }

    pub fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(
            Command::new("sh")
                .args(["-c", &kill])
                .status()
                .unwrap()
                .success()
        );
    }

    /// Waits until it ends, and returns whether its status is 0.
    pub fn succeeds(&mut self) -> bool {
        wait_for("the process to end", || self.child.try_wait().unwrap()).success()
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
