//! A root shell on a host, which runs scripts one after another. Shell.
//!
//! The scripts travel on standard input, so a ticket in one appears in no command line. One login serves all steps.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::console::failure::Failure;
use crate::services::failure_text::quoted;
use crate::ssh::destination::Destination;
use crate::ssh::process::{Process, Prompts};
use crate::ssh::{READY, SYSTEM_DATA_DIR};

/// Precedes the exit code of a script.
const DONE: &str = "narun-done ";

/// How long a script may be silent, or accept no input. A join is repeated for a minute.
const SILENT_MAX: Duration = Duration::from_secs(180);

/// The limit on the output of a script.
const OUTPUT_LEN_MAX: usize = 16 << 20;

/// How many of the last lines of a failed script are shown.
const LINES_SHOWN: usize = 12;

pub(super) struct Shell {
    pub(super) destination: Destination,
    process: Process,
    /// What the current script does, and what it has printed.
    step: (&'static str, String),
}

impl Shell {
    pub(super) async fn open(destination: &Destination) -> Result<Self, Failure> {
        // A script gets the rest of the input as file descriptor 3. After a failure, that input must not be executed.
        let interpreter = format!(
            "unset NARUN_API NARUN_TOKEN; export NARUN_DATA_DIR={SYSTEM_DATA_DIR} PATH=/usr/local/bin:$PATH:/usr/sbin:/sbin; \
             umask 022; cd /; echo {READY}; while read -r length; do script=$(dd bs=1 count=$length 2>/dev/null); \
             (set -e; eval \"$script\") 3<&0 </dev/null 2>&1; code=$?; echo \"{DONE}$code\"; [ $code = 0 ] || exit; done"
        );
        let process = Process::start(destination, &["sh", "-c", &interpreter], Prompts::Allowed).await;
        let process = process.map_err(|cause| {
            Failure::failed(format!("cannot log in to {destination}: {cause}"))
                .hint("check that `ssh` logs in there, as root or as a user who may run `sudo`")
        })?;
        Ok(Self { destination: destination.clone(), process, step: Default::default() })
    }

    /// Runs a script, and returns its output. `what` completes "cannot …".
    pub(super) async fn run(&mut self, what: &'static str, script: &str) -> Result<String, Failure> {
        self.start(what, script).await?;
        self.finish().await
    }

    pub(super) async fn start(&mut self, what: &'static str, script: &str) -> Result<(), Failure> {
        self.step = (what, String::new());
        self.send(format!("{}\n{script}", script.len()).as_bytes()).await
    }

    /// Writes to the script's file descriptor 3.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match timeout(SILENT_MAX, self.process.input.write_all(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => self.finish().await.and(Err(self.failure("the connection has ended"))),
            Err(_) => Err(self.failure("the host accepts no more data")),
        }
    }

    /// Reads up to a line that starts with `prefix`, and returns the rest of it.
    pub(super) async fn expect(&mut self, prefix: &str) -> Result<String, Failure> {
        loop {
            let line = self.line().await?.ok_or_else(|| self.failure("the script has ended early"))?;
            if let Some(rest) = line.strip_prefix(prefix) {
                self.step.1.clear();
                return Ok(rest.trim().to_owned());
            }
        }
    }

    pub(super) async fn finish(&mut self) -> Result<String, Failure> {
        while self.line().await?.is_some() {}
        Ok(std::mem::take(&mut self.step.1))
    }

    /// The next line of the script, or `None` once it has succeeded.
    async fn line(&mut self) -> Result<Option<String>, Failure> {
        let mut bytes = Vec::new();
        let mut output = (&mut self.process.output).take(OUTPUT_LEN_MAX.saturating_sub(self.step.1.len()) as u64);
        match timeout(SILENT_MAX, output.read_until(b'\n', &mut bytes)).await {
            Ok(Ok(1..)) => {}
            Ok(_) => return Err(self.failure("the connection has ended")),
            Err(_) => return Err(self.failure("the host does not respond")),
        }
        let line = String::from_utf8_lossy(&bytes).into_owned();
        let (text, code) = line.split_once(DONE).map_or((&*line, None), |(text, code)| (text, Some(code.trim())));
        self.step.1.push_str(text);
        match code {
            None => Ok(Some(line)),
            Some("0") => Ok(None),
            Some(code) => Err(self.failure(&format!("exit code {code}"))),
        }
    }

    fn failure(&self, cause: &str) -> Failure {
        let (what, output) = &self.step;
        let lines: Vec<String> = output.lines().map(str::to_owned).collect();
        let lines = quoted(&lines[lines.len().saturating_sub(LINES_SHOWN)..]);
        Failure::failed(format!("{}: cannot {what}: {cause}\n{lines}", self.destination).trim_end())
            .hint("remove the cause, and repeat the command; it continues where it has stopped")
    }
}
