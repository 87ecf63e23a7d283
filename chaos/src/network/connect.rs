//! Opens connections over links. The handshake crosses the link before anything else.

use crate::network::carry::Connection;
use crate::network::early::Early;
use crate::network::link::Segment;
use crate::network::links::{LinkId, Links, Way};
use crate::network::socket::{Closes, dial};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tracing::debug;

/// A possible path of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) there: LinkId,
    pub(super) back: LinkId,
    pub(super) source: IpAddr,
    pub(super) target: SocketAddr,
}

/// Forwards a client's connection from accept to end, over the first route that works. The target first gets
/// `header`, without the delay of the link: a load balancer is next to its edge.
pub(super) async fn connect(
    links: &Arc<Links>,
    client: TcpStream,
    routes: &[Route],
    leads: impl Fn(&Route) -> bool,
    header: &[u8],
) {
    if let Err(error) = client.set_nodelay(true) {
        debug!(%error, "client left immediately");
        return;
    }
    Closes::WithReset.set(&client);
    let client = Arc::new(client);
    let mut early = Early::new();
    let opened = tokio::select! {
        opened = open(links, routes, leads, header) => opened,
        () = poll_fn(|context| early.poll(context, &client)) => None,
    };
    if let Some((target, ways)) = opened {
        let reset = links.until_reset([ways.0.link, ways.1.link]);
        tokio::select! {
            () = Connection::new((client, target), ways, early, links.alarm()) => {}
            () = reset => {}
        }
    }
}

/// Returns `None` if no target accepts the connection, after the refusal has come back.
async fn open(
    links: &Arc<Links>,
    routes: &[Route],
    leads: impl Fn(&Route) -> bool,
    header: &[u8],
) -> Option<(TcpStream, (Way, Way))> {
    // Checks are counted, not timed: if the host pauses this process, all targets seem lost for a moment.
    for _ in 0..CHECKS_MAX {
        match try_all(links, routes, &leads, header).await {
            Tried::Open(opened) => return Some(opened),
            Tried::Refused => return None,
            Tried::NoTarget => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
    None
}

enum Tried {
    Open((TcpStream, (Way, Way))),
    Refused,
    /// There is no target to try, or it was lost while trying.
    NoTarget,
}

async fn try_all(
    links: &Arc<Links>,
    routes: &[Route],
    leads: impl Fn(&Route) -> bool,
    header: &[u8],
) -> Tried {
    let mut is_refused = false;
    for route in routes {
        // Checked only now, because a farther target only matters after a nearer one has refused.
        if !leads(route) {
            continue;
        }
        if links.resets([route.there, route.back]) {
            is_refused = true;
            continue;
        }
        let (there, back) = (links.open(route.there, true), links.open(route.back, false));
        let attempt = async {
            there.cross(Segment::Syn).await;
            let dialled = async {
                let mut target = dial(route.source, route.target).await?;
                target.write_all(header).await?;
                io::Result::Ok(target)
            };
            match tokio::time::timeout(DIAL_MAX, dialled).await {
                Ok(Ok(target)) => {
                    // When this arrives, the client's bytes may be sent. The target may send earlier.
                    back.enter(Segment::Syn);
                    return Some(target);
                }
                Ok(Err(error)) => debug!(target = %route.target, %error, "target refused the connection"),
                Err(_) => debug!(target = %route.target, "target did not respond"),
            }
            back.cross(Segment::Reset).await;
            None
        };
        let lost = async {
            while leads(route) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            target = attempt => match target {
                Some(target) => return Tried::Open((target, (there, back))),
                None => is_refused = true,
            },
            () = lost => {}
        }
    }
    if is_refused { Tried::Refused } else { Tried::NoTarget }
}

/// On the same host, only a stopped process with a full backlog takes longer.
const DIAL_MAX: Duration = Duration::from_secs(10);
/// How long a new connection may continue towards a target that has just been lost.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// About a second, which is longer than one check of every edge takes.
const CHECKS_MAX: u32 = 10;
