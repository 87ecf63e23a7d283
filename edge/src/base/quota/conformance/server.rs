//! Real Redis servers for tests, from Debian's package `redis-server`.

use crate::base::metrics::Metrics;
use crate::base::quota::redis::{Redis, RedisConfig};
use crate::base::quota::store::Store;
use kit::blocking::eventually_within;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;

/// A server on a Unix socket in its own directory. It ends when this is dropped.
pub(crate) struct Server {
    child: Child,
    pub(crate) socket: PathBuf,
    directory: TempDir,
}

impl Server {
    pub(crate) fn start(more: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("redis.sock");
        let child = spawn(directory.path(), &socket, more);
        let server = Self { child, socket, directory };
        server.until_up();
        server
    }

    /// Restarts with the same data directory and address.
    pub(crate) fn restart(&mut self, more: &[&str]) {
        self.kill();
        self.child = spawn(self.directory.path(), &self.socket, more);
        self.until_up();
    }

    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_file(&self.socket);
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    }

    /// Ends all connections of clients.
    pub(crate) fn kill_clients(&self, password: &str) {
        let mut connection =
            self.config().client.get_connection_with_timeout(Duration::from_secs(2)).unwrap();
        redis::cmd("AUTH").arg(password).query::<()>(&mut connection).unwrap();
        redis::cmd("CLIENT").arg("KILL").arg("TYPE").arg("normal").query::<()>(&mut connection).unwrap();
    }

    /// Replicates the other server once, and then accepts writes.
    pub(crate) fn copy_of(&self, other: &Self) {
        // The other server needs a port while it is replicated.
        let port =
            std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        other.ask::<()>(&["CONFIG", "SET", "port", &port]).unwrap();
        self.ask::<()>(&["REPLICAOF", "127.0.0.1", &port]).unwrap();
        let is_copied =
            || self.ask::<u64>(&["DBSIZE"]).unwrap_or(0) == other.ask::<u64>(&["DBSIZE"]).unwrap();
        eventually_within("all is copied", Duration::from_secs(10), is_copied);
        self.ask::<()>(&["REPLICAOF", "NO", "ONE"]).unwrap();
        other.ask::<()>(&["CONFIG", "SET", "port", "0"]).unwrap();
    }

    /// Takes over the address of the other server, which is killed.
    pub(crate) fn take_over(&mut self, other: &mut Self) {
        other.kill();
        std::fs::rename(&self.socket, &other.socket).unwrap();
        self.socket = other.socket.clone();
    }

    /// Lets a paused clock advance by a millisecond only after the server has responded, until the result is dropped.
    /// So the server is fast on that clock, however busy the machine is. A killed server refuses at once.
    pub(crate) fn pace_clock(&self) -> AbortOnDropHandle<()> {
        let socket = self.socket.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                // Other tasks send their commands first, and the server responds to those before it does to this one.
                tokio::task::yield_now().await;
                let _ = UnixStream::connect(&socket).and_then(|mut server| {
                    server.write_all(b"PING\r\n")?;
                    server.read_exact(&mut [0])
                });
                tokio::task::yield_now().await;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }))
    }

    pub(crate) fn config(&self) -> RedisConfig {
        let client = redis::Client::open(format!("unix://{}", self.socket.display())).unwrap();
        RedisConfig { client, prefix: "rhumb:test:eu-west".to_owned() }
    }

    /// The store of one edge.
    pub(crate) fn store(&self) -> Store {
        Store::Redis(Arc::new(Redis::new(self.config(), Arc::new(Metrics::new(&[])))))
    }

    /// Runs a command as an operator would type it.
    pub(crate) fn ask<T: redis::FromRedisValue>(&self, words: &[&str]) -> redis::RedisResult<T> {
        let mut connection = self.config().client.get_connection_with_timeout(Duration::from_secs(2))?;
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]).query(&mut connection)
    }

    fn until_up(&self) {
        eventually_within("redis-server starts", Duration::from_secs(10), || self.ask::<String>(&["PING"]));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Keeps a paused clock from advancing until the result is dropped, so that no call times out on a busy machine.
pub(crate) fn hold_clock() -> mpsc::Sender<()> {
    let (held, until_dropped) = mpsc::channel();
    // Tokio does not advance the clock while a blocking task runs.
    tokio::task::spawn_blocking(move || until_dropped.recv());
    held
}

fn spawn(directory: &Path, socket: &Path, more: &[&str]) -> Child {
    let mut command = Command::new("redis-server");
    command.args(["--port", "0", "--save", "", "--daemonize", "no", "--repl-diskless-sync-delay", "0"]);
    command.arg("--unixsocket").arg(socket).arg("--dir").arg(directory).args(more);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("redis-server is installed")
}
