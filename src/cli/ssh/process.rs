//! Runs a command on another host, as root or through `sudo`. Shell.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use zeroize::Zeroizing;

use super::READY;
use super::destination::{Destination, quoted};
use crate::console::output::note;

/// How long a login may take without a prompt of `sudo`. The user may have to type a passphrase or confirm a host key.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// The limit on a line of a login script, or of standard error.
const LINE_LEN_MAX: u64 = 64 << 10;

/// The prompt of `sudo`, which reads the password from standard input.
const PASSWORD_PROMPT: &str = "narun-asks-for-password";

/// `ssh` notices a dead connection within half a minute, and ignores what the configuration has for interactive logins.
const OPTIONS: [&str; 6] = [
    "-T",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=10",
    "-oServerAliveCountMax=3",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
];

/// Ctrl-C must not end `ssh`, because the command may still have to cancel a job. `ssh` ends with its input.
const SHIELDED: &str = r#"trap "" INT; exec ssh "$@""#;

/// Runs `$3...` as root, unless the user owns `$2`. It is one line without a backslash, so that any login shell passes
/// it on unchanged.
const ELEVATED: &str = concat!(
    r#"PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin:$HOME/.cargo/bin:$HOME/.local/bin; prompt=$1 owned=$2; "#,
    r#"program=$(command -v "$3") || exit 127; shift 3; "#,
    r#"if [ "$(id -u)" = 0 ] || [ -O "$owned" ]; then exec "$program" "$@"; fi; "#,
    r#"command -v sudo >/dev/null || exit 126; exec sudo -S -p "$prompt" -- "$program" "$@""#,
);

/// The passwords that the user has typed. Each is sent only to its own host.
static PASSWORDS: Mutex<BTreeMap<Destination, Zeroizing<String>>> = Mutex::new(BTreeMap::new());

/// Whether the user can be asked and told anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Prompts {
    #[default]
    Allowed,
    Never,
}

/// A command that has reported that it is ready. It is killed with this value.
pub(crate) struct Process {
    pub(crate) input: ChildStdin,
    pub(crate) output: BufReader<ChildStdout>,
    /// The rest of the line with [`READY`].
    pub(crate) greeting: String,
    pub(crate) child: Child,
}

impl Process {
    /// Logs in and runs a command, which must read nothing before it has printed [`READY`].
    pub(crate) async fn start(destination: &Destination, words: &[&str], prompts: Prompts) -> io::Result<Self> {
        let owned = destination.data_dir.as_deref().unwrap_or_default();
        let line = ["sh", "-c", ELEVATED, "sh", PASSWORD_PROMPT, owned].into_iter().chain(words.iter().copied());
        let mut command = Command::new("sh");
        command.args(["-c", SHIELDED, "ssh"]).args(OPTIONS);
        command.args((prompts == Prompts::Never).then_some("-oBatchMode=yes")).args(destination.arguments());
        command.arg(format!("exec {}", line.map(quoted).collect::<Vec<_>>().join(" ")));
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let ((mut input, output), errors) =
            child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take()).expect("all three are pipes");
        let (asks, mut asked) = mpsc::channel(1);
        let shown = tokio::spawn(show_errors(errors, destination.to_string(), asks, prompts));
        let (mut output, mut answers) = (BufReader::new(output), 0);
        let greeting = {
            let mut greeting = std::pin::pin!(greeting(&mut output));
            loop {
                tokio::select! {
                    greeting = &mut greeting => break greeting?,
                    Some(()) = asked.recv() => {
                        // `sudo` asks again after a wrong password, until it gives up.
                        if answers > 0 {
                            PASSWORDS.lock().remove(destination);
                        }
                        answers += 1;
                        input.write_all(password(destination, prompts)?.as_bytes()).await?;
                    }
                    () = tokio::time::sleep(READY_WITHIN) => return Err(io::ErrorKind::TimedOut.into()),
                }
            }
        };
        if let Some(greeting) = greeting {
            return Ok(Self { input, output, greeting, child });
        }
        PASSWORDS.lock().remove(destination);
        let status = child.wait().await?;
        // A shared connection of `ssh` can keep standard error open.
        drop(tokio::time::timeout(Duration::from_secs(1), shown).await);
        Err(failure(status.code(), words[0]))
    }
}

/// Reads up to the line with [`READY`]. `None` if the output ends before it.
async fn greeting(output: &mut BufReader<ChildStdout>) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    while (&mut *output).take(LINE_LEN_MAX).read_until(b'\n', &mut line).await? > 0 {
        if let Some((_, rest)) = String::from_utf8_lossy(&line).split_once(READY) {
            return Ok(Some(rest.trim().to_owned()));
        }
        line.clear();
    }
    Ok(None)
}

/// Prints the messages of `ssh` and of the command, and reports each prompt for a password.
async fn show_errors(mut errors: ChildStderr, name: String, asks: mpsc::Sender<()>, prompts: Prompts) {
    let mut pending = Vec::new();
    while errors.read_buf(&mut pending).await.is_ok_and(|len| len > 0) {
        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = pending.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            if prompts == Prompts::Allowed && !line.trim().is_empty() {
                note(format!("{name}: {}", line.trim_end()));
            }
        }
        // sudo-rs puts the prompt into a text of its own.
        if String::from_utf8_lossy(&pending).contains(PASSWORD_PROMPT) {
            pending.clear();
            // The receiver is gone once the command is ready.
            let _ = asks.send(()).await;
        }
        pending.truncate(LINE_LEN_MAX as usize);
    }
}

/// The password for `sudo`, with a line break.
fn password(destination: &Destination, prompts: Prompts) -> io::Result<Zeroizing<String>> {
    let mut known = PASSWORDS.lock();
    if !known.contains_key(destination) {
        let ask = || rpassword::prompt_password(format!("Password for sudo at {destination}: ")).ok();
        let typed = (prompts == Prompts::Allowed).then(ask).flatten().map(Zeroizing::new).ok_or_else(|| {
            io::Error::other("`sudo` needs a password, and there is no terminal; allow the user `NOPASSWD`")
        })?;
        known.insert(destination.clone(), Zeroizing::new(format!("{}\n", *typed)));
    }
    Ok(known[destination].clone())
}

/// Explains why `ssh` has exited before `program` was ready. Its own messages have been printed.
fn failure(code: Option<i32>, program: &str) -> io::Error {
    let has_ssh =
        || std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|it| it.join("ssh").exists());
    match code {
        Some(127) if !has_ssh() => io::Error::other("`ssh` is not installed on this computer"),
        Some(127) => io::Error::other(format!("`{program}` is not installed on that host; `narun setup` installs it")),
        Some(126) => io::Error::other("the user is not root, and `sudo` is not installed"),
        Some(255) | None => io::Error::other("`ssh` has failed"),
        Some(3) => io::Error::new(io::ErrorKind::ConnectionRefused, "its node does not run"),
        Some(2) => io::Error::other("its narun is older than 0.14"),
        Some(code) => io::Error::other(format!("`sudo` or `{program}` has exited with code {code}")),
    }
}

/// The host name that the user's configuration gives a destination.
pub(crate) async fn host_name(destination: &Destination) -> Option<String> {
    let output =
        Command::new("ssh").arg("-G").args(destination.arguments()).stdin(Stdio::null()).output().await.ok()?;
    String::from_utf8_lossy(&output.stdout).lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
}
