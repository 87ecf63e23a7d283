//! Hands the listening sockets of a running edge or agent to the one that replaces it.
//!
//! ```text
//! new                              old
//!  |--- connect, by the same user -->|
//!  |--- GREETING and version ------->|
//!  |<-- version, kinds, sockets -----|
//!  |    loads its intent             |  keeps serving
//!  |--- SERVING -------------------->|  closes its copies of the sockets
//!  |<-- LEFT ------------------------|  drains
//! ```
//!
//! The sockets stay open all the time, so no connection is refused, and the new process accepts those that still wait in
//! the queue. Nothing changes before `SERVING`, so a new process that fails or hangs costs no request. With
//! `SO_REUSEPORT` instead, connections in the queue of the old process would be lost.

use crate::systemd;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use socket2::Socket;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::timeout;

/// Why the handover of listening sockets failed.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    #[error("cannot create the socket for the next process")]
    Offer(#[source] io::Error),
    #[error("the connection to the other process failed")]
    Conversation(#[source] io::Error),
    #[error("the other process did not respond within {} s", RESPONSE_TIMEOUT.as_secs())]
    Late,
    #[error("the other process runs as user {found}, this process as user {own}; run both as one user")]
    OtherUser { found: u32, own: u32 },
    #[error(
        "the other process uses version {found} of the handover protocol, this process version {VERSION}"
    )]
    Version { found: u8 },
    #[error("the other process does not follow the handover protocol")]
    Malformed,
    #[error("this process had no intent within {} s; the other keeps serving", READY_MAX.as_secs())]
    NotReady,
}

/// What a listening socket is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketKind {
    Plain,
    Secure,
    Admin,
}

/// Opens the listening sockets of a process that starts. Sockets of a running process are taken over, others are bound.
pub struct ListeningSockets {
    from: Option<(UnixStream, Vec<(SocketKind, Socket)>)>,
    offer: Option<Offer>,
}

/// Offers the listening sockets of this process to the next one.
pub struct Offer {
    path: PathBuf,
    /// The temporary name of the Unix socket, until the previous process has left.
    temporary: TemporaryName,
    listener: UnixListener,
    sockets: Vec<(SocketKind, OwnedFd)>,
}

/// A temporary file name, which is removed when dropped. Otherwise each failed start would leave one behind.
struct TemporaryName(Option<PathBuf>);

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if let Some(name) = &self.0 {
            let _ = std::fs::remove_file(name);
        }
    }
}

impl SocketKind {
    const ALL: [Self; 3] = [Self::Plain, Self::Secure, Self::Admin];

    fn letter(self) -> u8 {
        match self {
            Self::Plain => b'p',
            Self::Secure => b's',
            Self::Admin => b'a',
        }
    }

    fn from_letter(letter: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.letter() == letter)
    }
}

impl ListeningSockets {
    /// Asks the running process at `path` for its sockets, if there is one.
    pub async fn take_over(path: Option<&Path>) -> Result<Self, HandoverError> {
        let Some(path) = path else { return Ok(Self { from: None, offer: None }) };
        let from = match UnixStream::connect(path).await {
            Ok(stream) => {
                let asked = timeout(RESPONSE_TIMEOUT, ask(&stream)).await.unwrap_or(Err(HandoverError::Late));
                Some((stream, asked?))
            }
            // A process that has ended leaves its Unix socket behind, but no listening sockets.
            Err(error) if has_no_listener(&error) => None,
            Err(error) => return Err(HandoverError::Conversation(error)),
        };
        Ok(Self { from, offer: Some(Offer::under_temporary_name(path).map_err(HandoverError::Offer)?) })
    }

    pub fn are_taken_over(&self) -> bool {
        self.from.is_some()
    }

    pub async fn open(&mut self, kind: SocketKind, address: SocketAddr) -> io::Result<TcpListener> {
        let listener = match self.taken(kind, address) {
            Some(socket) => {
                socket.set_nonblocking(true)?;
                TcpListener::from_std(socket.into())?
            }
            None => TcpListener::bind(address).await?,
        };
        crate::tcp::keep_alive(&listener)?;
        if let Some(offer) = &mut self.offer {
            offer.sockets.push((kind, listener.as_fd().try_clone_to_owned()?));
        }
        Ok(listener)
    }

    /// Finds a socket to take over. There is none if the address has changed in the configuration.
    fn taken(&mut self, kind: SocketKind, address: SocketAddr) -> Option<Socket> {
        let (_, sockets) = self.from.as_mut()?;
        let is_at =
            |socket: &Socket| socket.local_addr().ok().and_then(|local| local.as_socket()) == Some(address);
        let at = sockets.iter().position(|(of, socket)| *of == kind && is_at(socket))?;
        Some(sockets.swap_remove(at).1)
    }

    /// Reports that this process is ready. The previous one may then leave, and the next one can find this one.
    pub async fn serving(self) -> Option<Offer> {
        if let Some((mut stream, _)) = self.from {
            systemd::takes_over();
            let reported = async {
                stream.write_all(&[SERVING]).await?;
                stream.read_u8().await
            };
            // If the other process has crashed, it has left as well. This process serves in any case.
            let left = timeout(RESPONSE_TIMEOUT, reported).await;
            tracing::info!(agreed = matches!(left, Ok(Ok(LEFT))), "took over from another process");
        }
        systemd::ready();
        let mut offer = self.offer?;
        let renamed =
            offer.temporary.0.as_ref().map_or(Ok(()), |temporary| std::fs::rename(temporary, &offer.path));
        if let Err(error) = renamed {
            tracing::warn!(path = %offer.path.display(), %error, "the next process cannot take over from this one");
            return None;
        }
        offer.temporary.0 = None;
        Some(offer)
    }
}

impl Offer {
    fn under_temporary_name(path: &Path) -> io::Result<Self> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}", std::process::id()));
        let temporary = PathBuf::from(temporary);
        match std::fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&temporary)?;
        Ok(Self {
            path: path.to_owned(),
            temporary: TemporaryName(Some(temporary)),
            listener,
            sockets: Vec::new(),
        })
    }

    /// Returns when another process has taken over the sockets and serves.
    pub async fn until_taken(self) {
        loop {
            let Ok((mut stream, _)) = self.listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            match timeout(TAKEOVER_MAX, give(&mut stream, &self.sockets)).await {
                Ok(Ok(())) => {
                    // The other process uses the path from now on.
                    drop(self.listener);
                    let _ = stream.write_all(&[LEFT]).await;
                    return;
                }
                Ok(Err(error)) => {
                    tracing::warn!(?error, "another process failed to take over; still serving");
                }
                Err(_) => tracing::warn!("another process timed out while taking over; still serving"),
            }
        }
    }
}

/// Why the setting `handover` cannot have this value.
pub fn problems_of(path: &Path) -> impl Iterator<Item = String> {
    let too_long = path.as_os_str().len() > PATH_BYTES_MAX;
    let too_long = too_long.then(|| format!("must be at most {PATH_BYTES_MAX} bytes long"));
    let no_directory = !path.parent().is_some_and(Path::is_dir);
    too_long
        .into_iter()
        .chain(no_directory.then(|| format!("the directory of {} does not exist", path.display())))
}

fn has_no_listener(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Allows a handover only between processes of the same user, who could open these sockets anyway.
fn same_user(stream: &UnixStream) -> Result<(), HandoverError> {
    let found = stream.peer_cred().map_err(HandoverError::Conversation)?.uid();
    let own = rustix::process::geteuid().as_raw();
    if found == own { Ok(()) } else { Err(HandoverError::OtherUser { found, own }) }
}

async fn ask(stream: &UnixStream) -> Result<Vec<(SocketKind, Socket)>, HandoverError> {
    same_user(stream)?;
    // A new connection always has room for nine bytes.
    stream.try_write(&greeting()).map_err(HandoverError::Conversation)?;
    let receive = || {
        let mut reply = [0; 1 + SocketKind::ALL.len()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SocketKind::ALL.len()))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut parts = [IoSliceMut::new(&mut reply)];
        let received = recvmsg(stream, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let mut sockets = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(handed) = message {
                sockets.extend(handed);
            }
        }
        Ok((reply, received.bytes, sockets))
    };
    let received = stream.async_io(Interest::READABLE, receive).await;
    let (reply, length, sockets) = received.map_err(HandoverError::Conversation)?;
    parse_sockets(&reply[..length], sockets)
}

fn parse_sockets(reply: &[u8], sockets: Vec<OwnedFd>) -> Result<Vec<(SocketKind, Socket)>, HandoverError> {
    let (&version, letters) = reply.split_first().ok_or(HandoverError::Malformed)?;
    if version != VERSION {
        return Err(HandoverError::Version { found: version });
    }
    if letters.len() != sockets.len() {
        return Err(HandoverError::Malformed);
    }
    let named = |(&letter, socket): (&u8, OwnedFd)| {
        let socket = Socket::from(socket);
        let kind = SocketKind::from_letter(letter).filter(|_| socket.is_listener().unwrap_or(false));
        Some((kind?, socket))
    };
    letters.iter().zip(sockets).map(named).collect::<Option<_>>().ok_or(HandoverError::Malformed)
}

/// Sends the sockets to another process. Returns when that process serves.
async fn give(stream: &mut UnixStream, sockets: &[(SocketKind, OwnedFd)]) -> Result<(), HandoverError> {
    same_user(stream)?;
    let mut request = [0; GREETING.len() + 1];
    stream.read_exact(&mut request).await.map_err(HandoverError::Conversation)?;
    let version = request[GREETING.len()];
    if !request.starts_with(GREETING) {
        return Err(HandoverError::Malformed);
    }
    let mut reply = vec![VERSION];
    if version != VERSION {
        let _ = stream.write_all(&reply).await;
        return Err(HandoverError::Version { found: version });
    }
    reply.extend(sockets.iter().map(|(kind, _)| kind.letter()));
    let sockets: Vec<_> = sockets.iter().map(|(_, socket)| socket.as_fd()).collect();
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SocketKind::ALL.len()))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(&sockets)) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(sendmsg(&*stream, &[IoSlice::new(&reply)], &mut control, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map_err(HandoverError::Conversation)?;
    match stream.read_u8().await.map_err(HandoverError::Conversation)? {
        SERVING => Ok(()),
        _ => Err(HandoverError::Malformed),
    }
}

fn greeting() -> [u8; GREETING.len() + 1] {
    let mut greeting = [VERSION; GREETING.len() + 1];
    greeting[..GREETING.len()].copy_from_slice(GREETING);
    greeting
}

const GREETING: &[u8; 8] = b"rhumb-ho";
const VERSION: u8 = 1;
const SERVING: u8 = b'S';
const LEFT: u8 = b'L';
/// A running process answers at once.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The intent is on disk, or arrives from a voter within seconds. A process without it after this time has another
/// problem.
pub const READY_MAX: Duration = Duration::from_secs(60);
/// A little longer than [`READY_MAX`], which the other process may need.
const TAKEOVER_MAX: Duration = Duration::from_secs(65);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The longest path of a Unix socket in the kernel, less the suffix of the temporary name.
const PATH_BYTES_MAX: usize = 96;

#[cfg(test)]
mod tests {
    use super::*;

    async fn offered(dir: &Path) -> (PathBuf, tokio::task::JoinHandle<()>, SocketAddr) {
        let path = dir.join("handover");
        let mut sockets = ListeningSockets::take_over(Some(&path)).await.unwrap();
        assert!(!sockets.are_taken_over());
        let socket = sockets.open(SocketKind::Plain, "127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = socket.local_addr().unwrap();
        let offer = sockets.serving().await.unwrap();
        (path, tokio::spawn(offer.until_taken()), address)
    }

    #[tokio::test]
    async fn sockets_are_handed_over_only_by_the_protocol() {
        let dir = tempfile::TempDir::new().unwrap();
        let (path, giving, address) = offered(dir.path()).await;
        for wrong in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"rhumb-ho\x02", b"rhumb", b""] {
            let mut stream = UnixStream::connect(&path).await.unwrap();
            stream.write_all(wrong).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut reply = Vec::new();
            let _ = stream.read_to_end(&mut reply).await;
            assert!(reply.is_empty() || reply == [VERSION], "{reply:?}");
        }
        // A process that receives the sockets and then ends changes nothing.
        drop(ListeningSockets::take_over(Some(&path)).await.unwrap());
        let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["handover"], "it leaves no files behind");
        let mut sockets = ListeningSockets::take_over(Some(&path)).await.unwrap();
        assert!(sockets.are_taken_over() && !giving.is_finished());
        let elsewhere = sockets.open(SocketKind::Admin, "127.0.0.1:0".parse().unwrap()).await.unwrap();
        assert_ne!(elsewhere.local_addr().unwrap(), address);
        let socket = sockets.open(SocketKind::Plain, address).await.expect("bound twice it would be in use");
        assert_eq!(socket.local_addr().unwrap(), address);
        let offer = sockets.serving().await.unwrap();
        giving.await.unwrap();
        let again = tokio::spawn(offer.until_taken());
        let third = ListeningSockets::take_over(Some(&path)).await.unwrap();
        assert!(third.are_taken_over() && !again.is_finished());
    }

    #[tokio::test]
    async fn socket_file_of_a_dead_process_is_ignored() {
        let dir = tempfile::TempDir::new().unwrap();
        let (path, giving, _) = offered(dir.path()).await;
        giving.abort();
        let _ = giving.await;
        assert!(path.exists() && !ListeningSockets::take_over(Some(&path)).await.unwrap().are_taken_over());
    }

    #[test]
    fn sockets_of_unknown_kind_are_refused() {
        let listening = || OwnedFd::from(std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let other = || OwnedFd::from(std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        assert_eq!(parse_sockets(&[VERSION, b'p'], vec![listening()]).unwrap().len(), 1);
        let refused = |reply: &[u8], sockets| parse_sockets(reply, sockets).unwrap_err();
        assert!(matches!(refused(&[], vec![]), HandoverError::Malformed));
        assert!(matches!(refused(&[9], vec![]), HandoverError::Version { found: 9 }));
        assert!(matches!(refused(&[VERSION], vec![listening()]), HandoverError::Malformed));
        assert!(matches!(refused(&[VERSION, b'x'], vec![listening()]), HandoverError::Malformed));
        assert!(matches!(refused(&[VERSION, b'p'], vec![other()]), HandoverError::Malformed));
    }
}
