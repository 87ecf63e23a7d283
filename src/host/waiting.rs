//! Decides whether a host may found a cluster although nobody is there to ask.
//!
//! Silence proves nothing: the cluster may live, and be restarting or cut off. So each host that waits to join says so on
//! the port of voters, where a voter would not, and the first one founds the cluster only if all voters wait. Each
//! response is bound to a token, of which the first host has the digest. Each host responds to one founder only, in case
//! two instances have the first token.

use crate::token::{Voters, random_secret};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use types::access::Digest;
use types::{DialMap, HostPort};

/// Says that the host with this token waits. Without the port, nobody hears it.
pub(super) async fn announce(address: SocketAddr, token: Digest) -> Infallible {
    let mut founder: Option<(IpAddr, Instant)> = None;
    let mut respond = async |mut stream: TcpStream, from: IpAddr| {
        let mut question = [0; QUESTION.len() + 16];
        stream.read_exact(&mut question).await?;
        let nonce = question.strip_prefix(QUESTION).ok_or(io::ErrorKind::InvalidData)?;
        if founder.is_some_and(|(other, asked)| other != from && asked.elapsed() < PLEDGED_FOR) {
            return Ok(());
        }
        founder = Some((from, Instant::now()));
        stream.write_all(&proof(token, nonce).0).await
    };
    if let Ok(listener) = TcpListener::bind(address).await {
        while let Ok((stream, from)) = listener.accept().await {
            // Other hosts that want to join come here too.
            let _ = timeout(WITHIN, respond(stream, from.ip())).await;
        }
    }
    std::future::pending().await
}

/// `None` if the hosts of all `others` wait, and no address is left at which a voter could be, except that of this host.
/// Otherwise the end of a sentence, with the silent addresses.
pub(super) async fn missing(
    Voters(addresses): &Voters,
    own: Digest,
    others: &BTreeSet<Digest>,
) -> anyhow::Result<Option<String>> {
    let nonce = random_secret()?.0;
    let ask = async |address: &HostPort| {
        let (mut stream, mut response) =
            (client::dial::open(address, &DialMap::default()).await.ok()?, [0; 32]);
        stream.write_all(&[QUESTION, &nonce].concat()).await.ok()?;
        timeout(3 * WITHIN, stream.read_exact(&mut response)).await.ok()?.ok()?;
        others.iter().chain([&own]).copied().find(|token| proof(*token, &nonce).0 == response)
    };
    let responses = join_all(addresses.iter().map(ask)).await;
    let waiting = BTreeSet::from_iter(responses.iter().flatten().copied());
    let silent = addresses.iter().zip(&responses).filter(|(_, token)| token.is_none());
    let silent = Vec::from_iter(silent.map(|(address, _)| format!(", not {address}")));
    // Behind NAT, a host may not reach its own address.
    let are_all = waiting.is_superset(others) && silent.len() <= usize::from(!waiting.contains(&own));
    Ok((!are_all).then(|| silent.concat()))
}

fn proof(token: Digest, nonce: &[u8]) -> Digest {
    Digest::from_content(&[QUESTION, &token.0, nonce].concat())
}

const QUESTION: &[u8] = b"rhumb-waiting/1 ";
/// Until a founder has started its voter.
const PLEDGED_FOR: Duration = Duration::from_secs(180);
const WITHIN: Duration = Duration::from_secs(1);
