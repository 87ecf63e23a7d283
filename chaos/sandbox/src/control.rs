//! How other commands talk to a running `up`: one question and one response, each a line of JSON, over a Unix socket in
//! the data directory.

use crate::claim;
use crate::layout::Instance;
use crate::paths::Paths;
use crate::supervise::Process;
use chaos::network::{Faults, LinkReport};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot};
use types::RegionName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "question", rename_all = "kebab-case")]
pub enum Question {
    /// List the processes.
    Processes,
    /// Start a process that is not running.
    Start(Instance),
    /// List the links between regions.
    Links,
    /// Set the faults of these links.
    Fault { links: Vec<(RegionName, RegionName)>, faults: Faults },
    /// Tell the URL of the console.
    Console,
    /// Stop everything.
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "kebab-case")]
pub enum Reply {
    Processes {
        processes: Vec<Process>,
    },
    Started {
        pid: u32,
    },
    AlreadyRuns {
        pid: u32,
    },
    Links {
        links: Vec<LinkReport>,
    },
    Console {
        url: Option<String>,
    },
    Stopping,
    /// What went wrong, for people.
    Refused {
        problem: String,
    },
}

/// A question that waits for a response from the task that owns the processes.
#[derive(Debug)]
pub struct Request {
    pub question: Question,
    pub response: oneshot::Sender<Reply>,
}

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("no sandbox is running in {}; start one with `rhumb up`", data.display())]
    NothingRuns { data: PathBuf },
    #[error("the sandbox in {} (process {}) does not respond; stop it with `rhumb down`", data.display(), pid.unwrap_or(0))]
    Silent { data: PathBuf, pid: Option<u32>, source: io::Error },
    #[error("cannot look for a sandbox in {}", data.display())]
    Look { data: PathBuf, source: io::Error },
}

/// Asks the sandbox that runs in this data directory.
pub fn ask(paths: &Paths, question: &Question) -> Result<Reply, ControlError> {
    let data = || paths.data().to_owned();
    let started = Instant::now();
    loop {
        let holder = claim::holder(paths).map_err(|source| ControlError::Look { data: data(), source })?;
        let Some(holder) = holder else { return Err(ControlError::NothingRuns { data: data() }) };
        match converse(paths.data(), question) {
            Ok(response) => return Ok(response),
            // It takes the lock before it listens.
            Err(error) if is_absent(&error) && started.elapsed() < LISTENS_WITHIN => {
                std::thread::sleep(RETRY);
            }
            Err(source) => return Err(ControlError::Silent { data: data(), pid: holder.pid, source }),
        }
    }
}

/// Listens in a locked data directory; a socket that exists there is left over from a dead process.
pub fn listen(paths: &Paths) -> io::Result<tokio::net::UnixListener> {
    match std::fs::remove_file(paths.data().join(SOCKET)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = through(paths.data(), UnixListener::bind)?;
    listener.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(listener)
}

/// Passes questions to the task that owns the processes.
pub async fn serve(listener: tokio::net::UnixListener, requests: mpsc::Sender<Request>) {
    let places = Arc::new(Semaphore::new(CALLERS_MAX));
    loop {
        let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
        let Ok((stream, _)) = listener.accept().await else {
            // Probably too many open files, which passes.
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let requests = requests.clone();
        tokio::spawn(async move {
            // A caller that disconnects or sends nonsense only hurts itself.
            let _ = tokio::time::timeout(CALL_MAX, answer(stream, requests)).await;
            drop(place);
        });
    }
}

async fn answer(mut stream: tokio::net::UnixStream, requests: mpsc::Sender<Request>) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut line = String::new();
    tokio::io::BufReader::new(reader.take(LINE_MAX)).read_line(&mut line).await?;
    let response = match serde_json::from_str(&line) {
        Ok(question) => {
            let (reply, replied) = oneshot::channel();
            let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
            requests
                .send(Request { question, response: reply })
                .await
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
            replied.await.map_err(gone)?
        }
        Err(error) => Reply::Refused { problem: format!("cannot parse the question: {error}") },
    };
    writer.write_all(line_of(&response).as_bytes()).await
}

fn converse(data: &Path, question: &Question) -> io::Result<Reply> {
    let mut stream = through(data, UnixStream::connect)?;
    stream.set_read_timeout(Some(CALL_MAX))?;
    stream.set_write_timeout(Some(CALL_MAX))?;
    stream.write_all(line_of(question).as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream.take(LINE_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

pub(crate) fn line_of(value: &impl Serialize) -> String {
    let mut line = serde_json::to_string(value).expect("plain data serialises");
    line.push('\n');
    line
}

/// The path of a socket can have 107 bytes, which a data directory may exceed; so it goes through the open directory.
fn through<T>(data: &Path, open: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(data)?;
    open(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()).into())
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

const SOCKET: &str = "up.sock";
/// Sixteen regions with all their processes need less than 8 KiB, their 240 links perhaps 70.
const LINE_MAX: u64 = 256 * 1024;
const CALLERS_MAX: usize = 32;
const CALL_MAX: Duration = Duration::from_secs(5);
const LISTENS_WITHIN: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Role;

    fn edge() -> Instance {
        Instance { region: "us-east".parse().unwrap(), role: Role::Edge }
    }

    #[test]
    fn the_wire_is_lines_of_plain_json() {
        let question = Question::Start(edge());
        assert_eq!(line_of(&question), "{\"question\":\"start\",\"region\":\"us-east\",\"role\":\"edge\"}\n");
        assert_eq!(line_of(&Reply::Started { pid: 7 }), "{\"answer\":\"started\",\"pid\":7}\n");
        assert_eq!(line_of(&Question::Stop), "{\"question\":\"stop\"}\n");
    }

    #[test]
    fn without_a_holder_nothing_runs() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::below(dir.path().to_owned());
        std::fs::write(dir.path().join(SOCKET), "left behind").unwrap();
        assert!(matches!(ask(&paths, &Question::Stop), Err(ControlError::NothingRuns { .. })));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_question_travels_to_the_owner_and_its_response_back() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("a-directory-with-a-long-name".repeat(6));
        std::fs::create_dir(&data).unwrap();
        let paths = Paths::below(data);
        let _claim = claim::data(&paths).unwrap();
        std::fs::write(paths.data().join(SOCKET), "left behind").unwrap();
        let listener = listen(&paths).unwrap();
        let (requests, mut questions) = mpsc::channel(1);
        tokio::spawn(serve(listener, requests));
        let caller = tokio::task::spawn_blocking(move || ask(&paths, &Question::Start(edge())));
        let Request { question, response } = questions.recv().await.unwrap();
        assert_eq!(question, Question::Start(edge()));
        response.send(Reply::AlreadyRuns { pid: 5 }).unwrap();
        assert_eq!(caller.await.unwrap().unwrap(), Reply::AlreadyRuns { pid: 5 });
    }
}
