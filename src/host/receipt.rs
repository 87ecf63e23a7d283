//! What `rhumb init` or `rhumb join` was asked to do on this host. The same command then succeeds again, and another one
//! does not.

use super::install::Setup;
use super::layout::Layout;
use super::options::{OwnOptions, host_name};
use anyhow::Context;
use client::own_address::Joined;
use disk::{Readers, write_atomically};
use identity::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use terminal::failure::Problems;
use types::NodeKey;
use types::access::Digest;

#[derive(Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// By the names of the options.
    pub asked: Map<String, Value>,
    machine: String,
    pub member: Member,
}

/// What `--json` prints.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Member {
    pub cluster: String,
    pub host: NodeKey,
    pub roles: Vec<Role>,
    pub address: String,
}

impl Receipt {
    pub fn new(asked: Map<String, Value>, setup: &Setup) -> Self {
        let cluster = setup.identities.first().map(|it| it.name().cluster.clone()).unwrap_or_default();
        let member = Member {
            cluster,
            host: setup.host.clone(),
            roles: setup.roles(),
            address: setup.address.clone(),
        };
        Self { asked, machine: machine(), member }
    }

    /// `None` unless all files of the host are there.
    pub fn read(layout: &Layout) -> Option<Self> {
        let receipt: Self = serde_json::from_slice(&std::fs::read(layout.receipt()).ok()?).ok()?;
        receipt.member.roles.iter().all(|role| layout.config(*role).exists()).then_some(receipt)
    }

    pub fn write(&self, layout: &Layout) -> anyhow::Result<()> {
        let written =
            write_atomically(&layout.receipt(), serde_json::to_string_pretty(self)?, Readers::Owner);
        written.with_context(|| format!("cannot write {}", layout.receipt().display()))
    }

    /// Fails unless this is the same command on the same machine.
    pub fn compare(&self, asked: &Map<String, Value>) -> anyhow::Result<()> {
        let Member { host, address, .. } = &self.member;
        // With a name of its own, it may be a pod whose volume outlasts it.
        if self.machine != machine() && asked.get("name").is_none_or(Value::is_null) {
            let problem = format!(
                "this host has the files of {host}, but another host name or machine id, as a copy of its disk would"
            );
            return Err(Problems::one(
                problem,
                "build images before the join; on a copy, run `rhumb host leave --local` first",
            ));
        }
        // The cluster follows a host that has lost its address.
        let current = address
            .parse()
            .ok()
            .and_then(|joined| Joined(joined).now())
            .map(|now| Value::from(now.to_string()));
        let differs = |(option, value): &(&String, &Value)| {
            self.asked.get(*option).unwrap_or(&Value::Null) != *value
                && (*option != "address" || current.as_ref() != Some(value))
        };
        let options = Vec::from_iter(asked.iter().filter(differs).map(|(option, _)| format!("--{option}")));
        if options.is_empty() {
            return Ok(());
        }
        Err(Problems::one(
            format!("this host is set up as {host} already, with another {}", options.join(" and ")),
            format!(
                "to change that, join with a token from `rhumb host invite --host {host}`; to start over, run `rhumb host leave --local`"
            ),
        ))
    }
}

/// The options of the host, and those of the command.
pub fn asked(own: &OwnOptions, others: Value) -> anyhow::Result<Map<String, Value>> {
    let mut asked: Map<String, Value> = serde_json::from_value(serde_json::to_value(own)?)?;
    asked.extend(serde_json::from_value::<Map<String, Value>>(others)?);
    asked.sort_keys();
    Ok(asked)
}

/// Differs between instances of one disk image.
pub fn machine() -> String {
    let id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    Digest::from_content(format!("{} {}", host_name(), id.trim()).as_bytes()).short()
}
