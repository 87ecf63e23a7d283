//! Runs the self-test in a child process, so that a crash or a hang in the driver does not take the agent with it.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, copy, sink};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, oneshot};

/// Held until a GPU's child has exited. Even SIGKILL does not end a process that is stuck in the driver, and such
/// processes must not pile up.
pub type Turn = Mutex<()>;

pub async fn run(program: &Path, uuid: &str, turn: Arc<Turn>) -> Result<(), String> {
    let test = async {
        let turn = turn.lock_owned().await;
        let mut child = Command::new(program)
            .args(["gpu-test", uuid])
            .env("CUDA_VISIBLE_DEVICES", uuid)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        let (mut sender, receiver) = oneshot::channel();
        // This task outlives the caller's interest, to wait for the killed child in its place.
        tokio::spawn(async move {
            tokio::select! {
                result = finish(&mut child) => drop(sender.send(result)),
                () = sender.closed() => drop(child.kill().await),
            }
            drop(turn);
        });
        receiver.await.map_err(|_| "it was cancelled".to_owned())?
    };
    let timed_out = |_| Err(format!("CUDA did not respond within {TIMEOUT:?}; reboot the host"));
    tokio::time::timeout(TIMEOUT, test).await.unwrap_or_else(timed_out)
}

async fn finish(child: &mut Child) -> Result<(), String> {
    let mut output = Vec::new();
    if let Some(mut stderr) = child.stderr.take() {
        // The exit status decides, so an error here only costs the message.
        let _ = (&mut stderr).take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await;
        let _ = copy(&mut stderr, &mut sink()).await;
    }
    let status = child.wait().await.map_err(|error| format!("cannot wait for its process: {error}"))?;
    if status.success() {
        return Ok(());
    }
    // What a process wrote before a signal ended it is not the cause.
    let message = status.code().and_then(|_| message(&String::from_utf8_lossy(&output)));
    Err(message.unwrap_or_else(|| format!("its process ended with {status}")))
}

/// The command's error, among what libraries may have printed.
fn message(output: &str) -> Option<String> {
    let lines = || output.lines().rev().map(str::trim).filter(|line| !line.is_empty());
    let line = lines().find_map(|line| line.strip_prefix("error: ")).or_else(|| lines().next())?;
    Some(line.chars().filter(|letter| !letter.is_control()).take(MESSAGE_LETTERS_MAX).collect())
}

/// The test takes about a second, but CUDA can take half a minute to start on a large host without persistence mode.
const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 64 * 1024;
/// The message travels in each report of the agent.
const MESSAGE_LETTERS_MAX: usize = 300;
