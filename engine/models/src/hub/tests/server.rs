//! A hub with one model on loopback that answers like Hugging Face: it sends small files itself and redirects to
//! another host for large ones.

use crate::Settings;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
pub const BIG: &str = "model.safetensors";

/// The hub's content and behaviour. Tests change it between requests.
#[derive(Default)]
pub struct Hub {
    pub files: Vec<(&'static str, Vec<u8>)>,
    /// Refuses everything with this status and error code.
    pub refusal: Option<(u16, &'static str)>,
    /// The storage closes the connection after this many bytes of a body.
    pub cut: Option<usize>,
    /// The storage falls silent instead of closing the connection.
    pub stalls: bool,
    pub ignores_ranges: bool,
    /// The storage has other content than the hub announces.
    pub storage: Option<Vec<u8>>,
    /// Wrong commit and size of the large file, if the hub should lie.
    pub commit: Option<&'static str>,
    pub size: Option<u64>,
    /// Method, path, range and token of each request.
    pub log: Vec<(String, Option<String>, Option<String>)>,
}

#[derive(Clone)]
pub struct Server {
    hub: Arc<Mutex<Hub>>,
    port: u16,
}

impl Server {
    pub fn start(files: Vec<(&'static str, Vec<u8>)>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = Self { hub: Arc::new(Mutex::new(Hub { files, ..Hub::default() })), port };
        let serving = server.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let server = serving.clone();
                // A client that disconnected does not need a response.
                std::thread::spawn(move || while server.answer(connection.as_ref().unwrap()).is_some() {});
            }
        });
        server
    }

    pub fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().unwrap()
    }

    pub fn settings(&self, cache: &Path) -> Settings {
        let home = cache.to_owned();
        let settings = Settings::from(|_| None, Some(&home));
        let endpoint = format!("http://127.0.0.1:{}", self.port);
        Settings { endpoint, token: Some("hf_secret".to_owned()), pause: Duration::ZERO, ..settings }
    }

    /// None when the connection has ended.
    fn answer(&self, mut connection: &TcpStream) -> Option<()> {
        let mut lines = BufReader::new(connection).lines().map_while(Result::ok);
        let first = lines.next()?;
        let heads: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let head = |name: &str| {
            let line = heads.iter().find(|line| line.to_ascii_lowercase().starts_with(name))?;
            Some(line[name.len()..].trim().to_owned())
        };
        let (method, path) = first.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
        let mut hub = self.hub();
        hub.log.push((format!("{method} {path}"), head("range:"), head("authorization:")));
        let (status, more, body) = hub.respond(path, head("range:"), self.port);
        let cut = hub.cut.filter(|cut| path.starts_with("/storage") && *cut < body.len());
        let stalls = hub.stalls;
        drop(hub);
        let length = if more.contains("content-length") {
            String::new()
        } else {
            format!("content-length: {}\r\n", body.len())
        };
        write!(connection, "HTTP/1.1 {status} x\r\n{length}{more}\r\n").ok()?;
        if method == "GET" {
            connection.write_all(&body[..cut.unwrap_or(body.len())]).ok()?;
        }
        (cut.is_none() || stalls).then_some(())
    }
}

impl Hub {
    pub fn requests(&self) -> Vec<&str> {
        self.log.iter().map(|(request, ..)| request.as_str()).collect()
    }

    fn respond(&self, path: &str, range: Option<String>, port: u16) -> (u16, String, Vec<u8>) {
        let content =
            |name: &str| self.files.iter().find(|(known, _)| *known == name).map(|(_, content)| content);
        if path.starts_with("/storage") {
            let all = self.storage.as_ref().or_else(|| content(BIG)).unwrap();
            let range = range.filter(|_| !self.ignores_ranges);
            let Some(from) = range.and_then(|range| range[6..].split_once('-')?.0.parse::<usize>().ok())
            else {
                return (200, String::new(), all.clone());
            };
            let range = format!("content-range: bytes {from}-{}/{}\r\n", all.len() - 1, all.len());
            return (206, range, all[from..].to_vec());
        }
        if let Some((status, code)) = self.refusal {
            return (status, format!("x-error-code: {code}\r\n"), Vec::new());
        }
        let Some(file) = path.strip_prefix("/owner/tiny/resolve/").and_then(|rest| rest.split_once('/'))
        else {
            return (401, "x-error-code: RepoNotFound\r\n".to_owned(), Vec::new());
        };
        let (_, name) = file;
        match content(name) {
            None => (404, "x-error-code: EntryNotFound\r\n".to_owned(), Vec::new()),
            Some(big) if name == BIG => {
                let (commit, size) = (self.commit.unwrap_or(COMMIT), self.size.unwrap_or(big.len() as u64));
                let etag = hex(digest(&SHA256, big).as_ref());
                let heads = format!(
                    "x-repo-commit: {commit}\r\nx-linked-etag: \"{etag}\"\r\nx-linked-size: {size}\r\n\
                     location: http://localhost:{port}/storage?signature=x\r\n"
                );
                (302, heads, Vec::new())
            }
            Some(small) => {
                let blob = [format!("blob {}\0", small.len()).as_bytes(), small].concat();
                let etag = hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, &blob).as_ref());
                (200, format!("x-repo-commit: {COMMIT}\r\netag: \"{etag}\"\r\n"), small.clone())
            }
        }
    }
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
