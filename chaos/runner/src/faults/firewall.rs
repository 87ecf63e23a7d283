//! Faults of the links between a real host and those of other regions, by a table of nftables. Its addresses expire, so
//! the fault ends even if nothing is left to revert it.

use super::making::{Bite, Making, counted};
use anyhow::Context;
use client::drill::NFT;
use scenario::Fault;
use scenario::target::Victim;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::Duration;
use types::RegionName;

pub async fn disturb(it: &Making<'_>, fault: u64, peers: &[(RegionName, String)]) -> Bite {
    let (mut receivers, mut senders) = (BTreeSet::new(), BTreeSet::new());
    for (region, address) in peers {
        let found = tokio::net::lookup_host((address.as_str(), 0)).await;
        let found =
            Vec::from_iter(found.with_context(|| format!("cannot resolve {address:?}"))?.map(|it| it.ip()));
        for victim in &it.order.victims {
            match victim {
                Victim::Link { to, .. } if to == region => receivers.extend(&found),
                Victim::Link { from, .. } if from == region => senders.extend(&found),
                _ => {}
            }
        }
    }
    let table = format!("inet rhumb_fault_{fault}");
    let seconds = (it.order.lasts.0 + 2 * RESETS_FOR).as_secs();
    let sets = sets("receivers", &receivers, seconds) + &sets("senders", &senders, seconds);
    let (rules, verb) =
        if it.order.fault == (Fault::Reset {}) { (RESET, "rejected") } else { (DROP, "dropped") };
    nft(&format!(
        "table {table} {{
            {sets}
            set follower {{ type inet_service; flags dynamic; }}
            counter hits {{}}
            chain hit {{ {rules} }}
            chain outgoing {{
                type filter hook output priority filter - 1;
                meta skgid {EXEMPT_GROUP} add @follower {{ tcp sport }} accept
                ip daddr @receivers4 goto hit
                ip6 daddr @receivers6 goto hit
            }}
            chain incoming {{
                type filter hook input priority filter - 1;
                tcp dport @follower accept
                ip saddr @senders4 goto hit
                ip6 saddr @senders6 goto hit
            }}
        }}"
    ))?;
    let delete = format!("delete table {table}");
    it.undo(async move { nft(&delete).map(drop) });
    it.hold().await;
    if it.order.fault == (Fault::BlackHole {}) {
        nft(&format!("flush chain {table} hit\ntable {table} {{ chain hit {{ {RESET} }}; }}"))?;
        tokio::time::sleep(RESETS_FOR).await;
    }
    let listed = nft(&format!("list counter {table} hits"))?;
    let packets = listed.split_whitespace().skip_while(|word| *word != "packets").nth(1);
    counted(verb, packets.and_then(|it| it.parse::<u64>().ok()).unwrap_or(0), ("packet", "packets"))
}

fn sets(name: &str, addresses: &BTreeSet<IpAddr>, seconds: u64) -> String {
    let set = |version: u8| {
        let own = Vec::from_iter(
            addresses.iter().filter(|it| it.is_ipv4() == (version == 4)).map(IpAddr::to_string),
        );
        let elements =
            if own.is_empty() { String::new() } else { format!("elements = {{ {} }};", own.join(", ")) };
        format!("set {name}{version} {{ type ipv{version}_addr; timeout {seconds}s; {elements} }}\n")
    };
    set(4) + &set(6)
}

fn nft(script: &str) -> anyhow::Result<String> {
    let mut command = Command::new(NFT);
    command.args(["--file", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot run {NFT}"))?;
    writeln!(child.stdin.take().expect("standard input is a pipe"), "{script}")?;
    let done = child.wait_with_output()?;
    anyhow::ensure!(done.status.success(), "nft failed: {}", String::from_utf8_lossy(&done.stderr).trim());
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

const DROP: &str = "counter name hits drop;";
const RESET: &str = "tcp flags & rst == rst accept; counter name hits reject with tcp reset;";
/// A black hole ends like this. Only connections that send meanwhile are lost.
const RESETS_FOR: Duration = Duration::from_secs(1);
/// The group of nobody. Its connections pass, so that a host still learns when to end the fault.
pub const EXEMPT_GROUP: u32 = 65_534;
