//! Links between voters that can be slow, or cut silently in one direction or both.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// One address for each pair of voters, through which the first connects to the second.
pub struct Links {
    addresses: BTreeMap<(u64, u64), SocketAddr>,
    /// Whether data passes from one voter to another, in either direction of the connection.
    is_open: BTreeMap<(u64, u64), watch::Sender<bool>>,
    delay: watch::Sender<Duration>,
    _runtime: Runtime,
}

impl Links {
    pub fn between(voters: &BTreeMap<u64, SocketAddr>) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let pairs = voters.keys().flat_map(|from| voters.keys().map(move |to| (*from, *to)));
        let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
        let is_open: BTreeMap<_, _> = pairs.iter().map(|pair| (*pair, watch::Sender::new(true))).collect();
        let delay = watch::Sender::default();
        let addresses = pairs.iter().map(|(from, to)| {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
            let address = listener.local_addr().unwrap();
            let ways = [(*from, *to), (*to, *from)].map(|way| is_open[&way].subscribe());
            runtime.spawn(carry(listener, voters[to], ways, delay.subscribe()));
            ((*from, *to), address)
        });
        Self { addresses: addresses.collect(), is_open, delay, _runtime: runtime }
    }

    pub fn address(&self, from: u64, to: u64) -> SocketAddr {
        self.addresses[&(from, to)]
    }

    pub fn set_round_trip(&self, time: Duration) {
        self.delay.send_replace(time / 2);
    }

    pub fn set_open(&self, from: u64, to: u64, is_open: bool) {
        self.is_open[&(from, to)].send_replace(is_open);
    }
}

async fn carry(
    listener: TcpListener,
    to: SocketAddr,
    [there, back]: [watch::Receiver<bool>; 2],
    delay: watch::Receiver<Duration>,
) {
    while let Ok((caller, _)) = listener.accept().await {
        let (there, back, delay) = (there.clone(), back.clone(), delay.clone());
        tokio::spawn(async move {
            let Ok(called) = TcpStream::connect(to).await else { return };
            let ((from_caller, to_caller), (from_called, to_called)) =
                (caller.into_split(), called.into_split());
            tokio::join!(
                pass(from_caller, to_called, there, &delay),
                pass(from_called, to_caller, back, &delay)
            );
        });
    }
}

/// What is sent while the link is cut arrives once it is open again, and so does the end of the connection.
async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut is_open: watch::Receiver<bool>,
    delay: &watch::Receiver<Duration>,
) {
    let (sent, mut on_the_way) = mpsc::channel(16);
    let send = async move {
        let mut bytes = vec![0; 16 * 1024];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            let due = Instant::now() + *delay.borrow();
            if sent.send((due, bytes[..count].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let deliver = async move {
        loop {
            let next = on_the_way.recv().await;
            let is_open = is_open.wait_for(|is_open| *is_open).await.is_ok();
            let Some((due, bytes)) = next.filter(|_| is_open) else { break };
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(send, deliver);
}
