//! A sandbox for one test: `rhumb up` on a free block of loopback addresses, with a temporary directory. The test fails
//! if any process outlives it.

use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Output};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub use kit::blocking::eventually_within as eventually;

pub const CHAT: &str = "/v1/chat/completions";
/// For what must happen, on a machine that is busy with other tests. How quickly it does is for the benches.
pub const LONG: Duration = Duration::from_secs(60);

pub struct World {
    data: TempDir,
    /// What `rhumb up --json` printed.
    pub facts: Value,
}

/// A response to a request.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

/// The events of a stream that have arrived.
#[derive(Debug, Default)]
pub struct Events {
    pub status: u16,
    /// The data of each event, including `[DONE]`.
    pub data: Vec<String>,
}

impl World {
    /// Two regions by default: enough for everything but the control plane, and lighter than three.
    pub fn start(options: &[&str]) -> Self {
        let two: &[&str] = &["--regions", "us-east,eu-west"];
        let regions = if options.contains(&"--regions") { &[] } else { two };
        Self::start_by(rhumb(&[]), TempDir::new().unwrap(), &[options, regions].concat())
    }

    /// Runs as a user without any privileges. Only root can do that.
    pub fn start_as_nobody(options: &[&str]) -> Self {
        let data = TempDir::new().unwrap();
        // The other user may not be able to read the build directory.
        let program = data.path().join("rhumb");
        let built = env!("CARGO_BIN_EXE_rhumb");
        // A copy has hundreds of megabytes, and delays the disk syncs of other tests.
        if std::fs::hard_link(built, &program).is_err() {
            std::fs::copy(built, &program).unwrap();
        }
        std::os::unix::fs::chown(data.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        let mut command = Command::new(program);
        command.current_dir("/").uid(NOBODY).gid(NOBODY);
        Self::start_by(command, data, options)
    }

    fn start_by(program: Command, data: TempDir, options: &[&str]) -> Self {
        let facts = Self::up(program, data.path(), options);
        let world = Self { data, facts };
        world.until_known();
        world
    }

    /// Waits until every edge knows every region: a sandbox is already ready when each edge can serve from any region.
    fn until_known(&self) {
        let regions = self.facts["regions"].as_array().unwrap().len();
        for region in 0..regions {
            eventually("the edge knows all regions", LONG, || {
                self.edge_metric(region, "rhumb_edge_nodes_serving", "") == regions as f64
            });
        }
    }

    /// Starts a sandbox in a directory that may contain an older one.
    fn up(mut program: Command, data: &std::path::Path, options: &[&str]) -> Value {
        let output = program
            .args(["up", "--detach", "--json", "--subnet", "auto"])
            .args(options)
            .arg("--data")
            .arg(data)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Stops the sandbox and starts it again with the same data.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    pub fn restart_with(&mut self, options: &[&str]) {
        self.run(&["down"]);
        self.facts = Self::up(rhumb(&[]), self.data.path(), options);
    }

    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed.
    pub fn done(&self, arguments: &[&str]) -> Output {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
        output
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = rhumb(arguments);
        command.arg("--data").arg(self.data.path());
        command
    }

    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run(arguments);
        serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{arguments:?}: {}", stderr(&output)))
    }

    /// Creates a tenant with these options, and returns a key that works at all edges.
    pub fn tenant(&self, name: &str, options: &[&str]) -> String {
        self.done(&[&["tenant", "create", name], options].concat());
        let key =
            self.json(&["key", "create", "--tenant", name, "--json"])["key"].as_str().unwrap().to_owned();
        for region in 0..self.facts["regions"].as_array().unwrap().len() {
            // This request does not count towards any limit.
            eventually("the key opens the edge", LONG, || {
                self.post_as(&key, region, CHAT, "{}").status == 400
            });
        }
        key
    }

    pub fn data(&self) -> &std::path::Path {
        self.data.path()
    }

    pub fn key(&self) -> &str {
        self.facts["api_key"].as_str().unwrap()
    }

    pub fn model(&self) -> &str {
        self.facts["model"].as_str().unwrap()
    }

    /// The address of a region's edge.
    pub fn edge(&self, region: usize) -> SocketAddr {
        address(&self.facts["regions"][region]["edge"])
    }

    pub fn region(&self, region: usize) -> &str {
        self.facts["regions"][region]["name"].as_str().unwrap()
    }

    /// The processes of a role in a region, from `rhumb sandbox ps`.
    pub fn pids(&self, role: &str, region: &str) -> Vec<i32> {
        let processes = self.json(&["sandbox", "ps", "--json"]);
        let processes = processes.as_array().unwrap().iter();
        processes
            .filter(|process| process["role"] == role && process["region"] == region)
            .map(|process| process["pid"].as_i64().unwrap() as i32)
            .collect()
    }

    pub fn kill(&self, role: &str, region: &str) {
        let pids = self.pids(role, region);
        assert!(!pids.is_empty(), "no {role} runs in {region}");
        for pid in &pids {
            kill(*pid);
        }
        // Its sockets exist until the process is gone.
        let is_gone = || !pids.iter().any(|pid| is_alive(*pid));
        eventually("who is killed is gone", LONG, is_gone);
    }

    /// Restarts a dead role and waits until it is ready.
    pub fn revive(&self, role: &str, region: &str) {
        self.done(&["sandbox", "start", role, region]);
    }

    /// Runs `rhumb sandbox link`.
    pub fn link(&self, words: &[&str]) -> Value {
        self.json(&[&["sandbox", "link", "--json"], words].concat())
    }

    /// Waits until `rhumb status` reports a healthy sandbox.
    pub fn until_healthy(&self, deadline: Duration) {
        eventually("all is well", deadline, || self.run(&["status"]).status.success());
    }

    /// A metric of an edge, summed over all series whose labels contain `part`.
    pub fn edge_metric(&self, region: usize, name: &str, part: &str) -> f64 {
        let admin = self.facts["regions"][region]["admin"].as_str().unwrap().replace("http://", "");
        metric(admin.parse().unwrap(), name, part)
    }

    /// The same for a region's agent.
    pub fn agent_metric(&self, region: usize, name: &str, part: &str) -> f64 {
        metric((self.edge(region).ip(), 9102).into(), name, part)
    }

    /// The same for a region's voter.
    pub fn voter_metric(&self, region: usize, name: &str, part: &str) -> f64 {
        metric((self.edge(region).ip(), 9103).into(), name, part)
    }

    /// The head of a request with this sandbox's key.
    pub fn head(&self, method_and_path: &str) -> String {
        format!("{method_and_path} HTTP/1.1\r\nhost: rhumb\r\nauthorization: Bearer {}\r\n", self.key())
    }

    pub fn get(&self, region: usize, path: &str) -> Response {
        send(self.edge(region), &self.head(&format!("GET {path}")), "")
    }

    /// With another key than the sandbox's own.
    pub fn post_as(&self, key: &str, region: usize, path: &str, body: &str) -> Response {
        let head = format!("POST {path} HTTP/1.1\r\nhost: rhumb\r\nauthorization: Bearer {key}\r\n");
        send(self.edge(region), &head, body)
    }

    pub fn post(&self, region: usize, path: &str, body: &str) -> Response {
        self.post_as(self.key(), region, path, body)
    }

    pub fn stream(&self, region: usize, path: &str, body: &str) -> Events {
        self.stream_with(region, path, body, |_| true)
    }

    /// Reads a stream while `go_on` returns true, which is called after each event.
    pub fn stream_with(
        &self,
        region: usize,
        path: &str,
        body: &str,
        go_on: impl FnMut(&Events) -> bool,
    ) -> Events {
        self.stream_at(self.edge(region), path, body, go_on).unwrap()
    }

    /// The same at any address; `None` if the connection ended without a response.
    pub fn stream_at(
        &self,
        address: SocketAddr,
        path: &str,
        body: &str,
        mut go_on: impl FnMut(&Events) -> bool,
    ) -> Option<Events> {
        let mut reader = open(address, &self.head(&format!("POST {path}")), body)?;
        let (status, _) = read_head(&mut reader)?;
        let mut events = Events { status, data: Vec::new() };
        let mut lines = Chunked { reader, left: 0, ended: false };
        let mut text = String::new();
        let mut bytes = [0; 4096];
        while let Ok(length @ 1..) = lines.read(&mut bytes) {
            text.push_str(&String::from_utf8_lossy(&bytes[..length]));
            while let Some((event, rest)) = text.split_once("\n\n") {
                assert!(!event.contains("id:") || event.starts_with("data:"), "an id line got out: {event}");
                if let Some(data) = event.strip_prefix("data: ") {
                    events.data.push(data.to_owned());
                }
                text = rest.to_owned();
                if !go_on(&events) {
                    return Some(events);
                }
            }
        }
        Some(events)
    }

    /// Sends requests at once to the first region's edge. Something happens when `count` of them have `events` events.
    pub fn streams_while(
        &self,
        requests: impl Iterator<Item = (&'static str, String)>,
        count: usize,
        events: usize,
        happens: impl FnOnce(),
    ) -> Vec<Events> {
        let (begun, has_begun) = mpsc::channel();
        let stream = |(path, body): (&'static str, String)| {
            self.stream_with(0, path, &body, |so_far| {
                if so_far.data.len() == events {
                    let _ = begun.send(());
                }
                true
            })
        };
        std::thread::scope(|scope| {
            let streams: Vec<_> = requests.map(|request| scope.spawn(move || stream(request))).collect();
            for _ in 0..count {
                has_begun.recv_timeout(LONG).expect("streams begin");
            }
            happens();
            streams.into_iter().map(|stream| stream.join().unwrap()).collect()
        })
    }

    /// Asks a region's edge for one token.
    pub fn hello(&self, region: usize) -> Response {
        self.post(region, CHAT, &self.chat("Hello", r#","max_tokens":1"#))
    }

    /// A chat with one user message.
    pub fn chat(&self, content: &str, more: &str) -> String {
        let content = Value::from(content);
        format!(r#"{{"model":"{}","messages":[{{"role":"user","content":{content}}}]{more}}}"#, self.model())
    }

    /// The directory of a failed test is kept, but a CI machine is not.
    fn print_logs(&self) {
        for region in
            self.facts["regions"].as_array().into_iter().flatten().filter_map(|it| it["name"].as_str())
        {
            for role in ["control-plane", "edge", "region-agent"] {
                let log = self.data().join(format!("logs/{region}/{role}.log"));
                let log = std::fs::read_to_string(log).unwrap_or_default();
                let lines = Vec::from_iter(log.lines());
                for line in &lines[lines.len().saturating_sub(6)..] {
                    eprintln!("{region}/{role}: {line:.200}");
                }
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        self.run(&["down"]);
        let (mut left, began) = (processes_of(self.data.path()), Instant::now());
        // `down` returns a moment before the last process has ended.
        while !left.is_empty() && began.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(20));
            left = processes_of(self.data.path());
        }
        for pid in &left {
            kill(*pid);
        }
        if std::thread::panicking() {
            self.data.disable_cleanup(true);
            eprintln!("kept for a look: {}", self.data.path().display());
        } else {
            assert!(left.is_empty(), "outlived their world: {left:?}");
        }
    }
}

/// Every process whose command line contains this directory.
pub fn processes_of(data: &std::path::Path) -> Vec<i32> {
    let data = data.to_str().unwrap();
    let names_it = |pid: &i32| {
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        // The test's own command line might contain it too.
        command.contains(data) && *pid != std::process::id() as i32
    };
    let processes = std::fs::read_dir("/proc").unwrap();
    let pids = processes.filter_map(|entry| entry.unwrap().file_name().to_string_lossy().parse().ok());
    pids.filter(names_it).collect()
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Status and error code, as SDKs read them.
    pub fn refusal(&self) -> (u16, String) {
        (self.status, self.json()["error"]["code"].as_str().unwrap_or("none").to_owned())
    }
}

impl Events {
    pub fn is_complete(&self) -> bool {
        self.data.last().is_some_and(|data| data == "[DONE]")
    }

    pub fn chunks(&self) -> impl Iterator<Item = Value> {
        self.data.iter().filter(|data| *data != "[DONE]").map(|data| serde_json::from_str(data).unwrap())
    }

    /// The text so far.
    pub fn text(&self) -> String {
        self.chunks()
            .filter_map(|chunk| {
                let choice = &chunk["choices"][0];
                let text = choice["delta"]["content"].as_str().or(choice["text"].as_str());
                text.map(str::to_owned)
            })
            .collect()
    }
}

pub fn rhumb(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rhumb"));
    command.args(arguments);
    command
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub fn kill(pid: i32) {
    signal::kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
}

pub fn interrupt(pid: i32) {
    signal::kill(Pid::from_raw(pid), Signal::SIGINT).unwrap();
}

pub fn terminate(pid: i32) {
    signal::kill(Pid::from_raw(pid), Signal::SIGTERM).unwrap();
}

pub fn is_alive(pid: i32) -> bool {
    signal::kill(Pid::from_raw(pid), None).is_ok()
}

/// Sends one request on its own connection. Adds the length of the body and the end of the head.
pub fn send(to: SocketAddr, head: &str, body: &str) -> Response {
    let mut reader = open(to, &format!("{head}connection: close\r\n"), body).unwrap();
    read_response(&mut reader).unwrap()
}

fn metric(admin: SocketAddr, name: &str, part: &str) -> f64 {
    let text = send(admin, "GET /metrics HTTP/1.1\r\nhost: a\r\n", "").body;
    kit::metric(&text, &format!("{name}{{{part}}}")).unwrap_or(0.0)
}

fn address(base: &Value) -> SocketAddr {
    let base = base.as_str().unwrap();
    base.strip_prefix("http://").unwrap().strip_suffix("/v1").unwrap().parse().unwrap()
}

/// `None` if the connection is refused.
fn open(to: SocketAddr, head: &str, body: &str) -> Option<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(to).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let head = format!("{head}content-length: {}\r\n\r\n", body.len());
    // The server may refuse early and close the connection while the body is being sent.
    let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes()));
    Some(BufReader::new(stream))
}

pub fn read_response(reader: &mut BufReader<TcpStream>) -> Option<Response> {
    let (status, headers) = read_head(reader)?;
    let length = headers.iter().find(|(name, _)| name == "content-length").map(|(_, value)| value);
    let mut body = Vec::new();
    match length {
        Some(length) => {
            body.resize(length.parse().unwrap(), 0);
            reader.read_exact(&mut body).ok()?;
        }
        None => {
            reader.read_to_end(&mut body).ok()?;
        }
    }
    Some(Response { status, headers, body: String::from_utf8(body).unwrap() })
}

/// Only the status, for a response without a body.
pub fn read_response_head(reader: &mut BufReader<TcpStream>) -> u16 {
    read_head(reader).unwrap().0
}

fn read_head(reader: &mut impl BufRead) -> Option<(u16, Vec<(String, String)>)> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let status = line.split(' ').nth(1)?.parse().ok()?;
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        match line.trim_end().split_once(": ") {
            Some((name, value)) => headers.push((name.to_ascii_lowercase(), value.to_owned())),
            None => return Some((status, headers)),
        }
    }
}

/// A chunked body. Fails if it is cut off, as in a client's library.
struct Chunked<R> {
    reader: R,
    left: usize,
    ended: bool,
}

impl<R: BufRead> Read for Chunked<R> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        if self.ended {
            return Ok(0);
        }
        if self.left == 0 {
            let mut line = String::new();
            self.reader.read_line(&mut line)?;
            self.left = usize::from_str_radix(line.trim_end(), 16).map_err(std::io::Error::other)?;
            if self.left == 0 {
                self.ended = true;
                return Ok(0);
            }
        }
        let room = into.len().min(self.left);
        let length = self.reader.read(&mut into[..room])?;
        self.left -= length;
        if self.left == 0 {
            self.reader.read_line(&mut String::new())?;
        }
        Ok(length)
    }
}

/// The user `nobody`, which exists on every Unix.
const NOBODY: u32 = 65534;
