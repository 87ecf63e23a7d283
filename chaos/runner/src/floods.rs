//! Floods. The runner makes them itself, so they end with it.

use crate::order::Order;
use crate::running::Running;
use crate::traffic;
use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use scenario::Fault;
use scenario::fault::Flood;
use scenario::observation::Outcome;
use scenario::target::Victim;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;
use types::intent::{Change, Expect, Operation, Policy, Resource};

pub async fn flood(running: &Running<'_>, order: &Order) -> anyhow::Result<Outcome> {
    let Fault::Flood { of, rate, tenant } = &order.fault else { anyhow::bail!("this is not a flood") };
    let (clients, cluster, stop) = (running.clients, &running.stage.cluster, running.abort.child_token());
    let is_hit = |region: &String| {
        order.victims.iter().filter_map(Victim::process).any(|it| it.region.as_str() == region)
    };
    let targets = &clients.client(0).targets;
    let edges =
        Vec::from_iter((0..targets.len()).filter(|at| targets[*at].region.as_ref().is_none_or(is_hit)));
    let flooding = async {
        anyhow::Ok(match of {
            Flood::Requests => {
                let tenant = running
                    .drill
                    .tenants
                    .iter()
                    .position(|it| Some(&it.name) == tenant.as_ref())
                    .unwrap_or(0);
                let sent = || running.requests.borrow().iter().filter(|it| it.tenant == tenant).count();
                let before = sent();
                traffic::send(running, (&[tenant], &edges), *rate, Rng::with_seed(order.seed), &stop).await;
                (sent() - before, "requests")
            }
            Flood::Connections => {
                let hold = async |number: usize| {
                    let server = &targets[edges[number % edges.len()]].server;
                    let mut connection = TcpStream::connect((server.host.as_str(), server.port)).await?;
                    connection.write_all(b"POST /v1/chat/completions HTTP/1.1\r\nhost: drill\r\n").await?;
                    connection.read(&mut [0]).await
                };
                (pour(*rate, CONNECTIONS_MAX, &stop, hold).await, "connections")
            }
            Flood::Reads => (pour(*rate, CALLS_MAX, &stop, async |_| cluster.read(&[]).await).await, "reads"),
            Flood::Writes => {
                // Every edge gets each change of it.
                let name = clients.name(running.drill.tenants.len());
                let write = async |number: usize| {
                    let mut policy = Policy::named(name.as_str().parse()?);
                    policy.priority = types::Priority::ALL[number % 3];
                    let change = Change {
                        expect: Expect::Anything,
                        operation: Operation::Put(Resource::Policy(policy)),
                    };
                    anyhow::Ok(cluster.write(vec![change], false).await?)
                };
                (pour(*rate, CALLS_MAX, &stop, write).await, "writes")
            }
            Flood::Queries => {
                let (name, server) = running.stage.name_server().map_err(anyhow::Error::msg)?;
                (
                    pour(*rate, CALLS_MAX, &stop, async |_| delegation::look_up(name, server).await).await,
                    "queries",
                )
            }
        })
    };
    let (flooded, ()) = tokio::join!(flooding, async {
        stop.run_until_cancelled(sleep(order.lasts.0)).await;
        stop.cancel();
    });
    let (count, what) = flooded?;
    Ok(Outcome { bite: (count > 0).then(|| format!("sent {count} {what}")), ..Outcome::default() })
}

/// Starts calls at a steady rate, and returns their number.
async fn pour<T>(
    rate: u32,
    open_max: usize,
    stop: &CancellationToken,
    call: impl AsyncFn(usize) -> T,
) -> usize {
    let (mut ticks, mut open, mut started) =
        (interval(Duration::from_secs(1) / rate), FuturesUnordered::new(), 0);
    loop {
        tokio::select! {
            () = stop.cancelled() => return started,
            _ = ticks.tick() => if open.len() < open_max {
                open.push(call(started));
                started += 1;
            },
            Some(_) = open.next() => {}
        }
    }
}

/// Each needs a file descriptor.
const CONNECTIONS_MAX: usize = 10_000;
const CALLS_MAX: usize = 256;
