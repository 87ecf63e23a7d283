//! Each fault is made by a process of its own, which reverts it when its time is over, when it gets a signal, or when its
//! standard input closes. So a fault ends also if the runner is killed.
//!
//! The two talk in lines of JSON: the runner sends the site, the injector says that it is ready, the runner sends the
//! order, and the injector reports the outcome.

use crate::faults;
use crate::lease::Permit;
use crate::order::{Order, names};
use crate::site::Site;
use anyhow::Context;
use scenario::observation::Outcome;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::Write;
use std::process::Stdio;
use terminal::failure;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The runner's end.
pub enum Injector<'a> {
    Child {
        site: &'a Site,
        orders: ChildStdin,
        reports: BufReader<ChildStdout>,
    },
    /// The injectors on the hosts of a cluster.
    Hosts(&'a Permit<'a>),
}

impl<'a> Injector<'a> {
    /// It is started ahead, so that the time of its start is not taken for that of the fault.
    pub async fn start(site: &'a Site) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["drill", "inject"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().context("cannot start the injector")?;
        let (mut orders, reports) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let mut reports = BufReader::new(reports);
        orders.write_all(&line(site)).await?;
        receive::<()>(&mut reports).await?.map_err(anyhow::Error::msg)?;
        Ok(Self::Child { site, orders, reports })
    }

    /// Returns when the fault is reverted. Fails if it could not be made.
    pub async fn carry_out(self, order: Order, abort: &CancellationToken) -> anyhow::Result<Outcome> {
        let (site, mut orders, mut reports) = match self {
            Self::Child { site, orders, reports } => (site, orders, reports),
            Self::Hosts(permit) => return permit.carry_out(order.lasts.0, abort).await,
        };
        orders.write_all(&line(&order)).await?;
        let hold = async move {
            abort.cancelled().await;
            drop(orders);
            std::future::pending().await
        };
        let reported = tokio::select! {
            reported = receive(&mut reports) => reported,
            never = hold => never,
        };
        if let Ok(reported) = reported {
            return reported.map_err(anyhow::Error::msg);
        }
        let what = [order.fault.describe(), names(&order.victims)].join(" ");
        let left = match faults::rescue(site, &order).await {
            Ok(true) => "its targets run again, and their links are healed",
            _ => "revert it by hand",
        };
        let not_reverted = Some(format!("the process that made {} has died; {left}", what.trim_end()));
        Ok(Outcome { not_reverted, ..Outcome::default() })
    }
}

/// The injector's end.
#[tokio::main(flavor = "current_thread")]
pub async fn serve() -> anyhow::Result<()> {
    // Neither Ctrl-C nor the end of the runner's terminal may stop it halfway.
    nix::unistd::setsid().context("cannot start a new session")?;
    let (end, mut terminated) = (CancellationToken::new(), signal(SignalKind::terminate())?);
    let site: Site = read()?;
    let lock = site.lock_for_fault();
    report(lock.as_ref().map(drop));
    let order: Order = read()?;
    let closed = end.clone();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        closed.cancel();
    });
    let signalled = end.child_token();
    let ends = signalled.clone();
    tokio::spawn(async move { terminated.recv().await.map(|()| ends.cancel()) });
    let outcome = faults::make(&site, &order, &signalled).await.and_then(|outcome| {
        let is_cut_short = signalled.is_cancelled() && !end.is_cancelled() && outcome.not_reverted.is_none();
        anyhow::ensure!(!is_cut_short, "its process got SIGTERM, and has reverted it early");
        Ok(outcome)
    });
    drop(lock);
    report(outcome.as_ref());
    Ok(())
}

pub(crate) fn read<T: DeserializeOwned>() -> anyhow::Result<T> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn report(result: Result<impl Serialize, &anyhow::Error>) {
    // The runner may be gone.
    let _ = std::io::stdout().write_all(&line(&result.map_err(|error| failure::chain(error).join(": "))));
}

async fn receive<T: DeserializeOwned>(
    reports: &mut BufReader<ChildStdout>,
) -> anyhow::Result<Result<T, String>> {
    let mut line = String::new();
    reports.read_line(&mut line).await?;
    serde_json::from_str(&line).context("the injector has died")
}

pub(crate) fn line(value: &impl Serialize) -> Vec<u8> {
    [serde_json::to_vec(value).expect("plain data serialises"), vec![b'\n']].concat()
}
