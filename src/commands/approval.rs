//! `rhumb approval`: changes that take two operators.

use crate::commands::ClusterOptions;
use crate::commands::cluster::Cluster;
use crate::commands::confirm::confirm;
use crate::commands::invite::obey;
use crate::moment;
use crate::say::say;
use anyhow::Context;
use clap::Subcommand;
use serde::Serialize;
use std::collections::BTreeSet;
use types::access::{ApprovalRequest, Order, Record};
use types::intent::Kind;

#[derive(Debug, Subcommand)]
pub enum Approval {
    /// Require a second operator for all that only admins may do, and for changes of these kinds of resources
    Require {
        /// Such as tenant,key,deployment
        #[arg(value_delimiter = ',', value_parser = kind)]
        kinds: Vec<Kind>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Require no second operator any more; this needs approval itself
    Off {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show what needs approval, and the requests that wait
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a request, ask, and approve it
    Give {
        /// From the operator who waits, or from `rhumb approval list`
        id: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

/// What `--json` prints.
#[derive(Debug, Default, Serialize)]
struct Approvals {
    /// Null if nothing needs approval.
    kinds: Option<BTreeSet<Kind>>,
    waiting: Vec<ApprovalRequest>,
}

impl Approval {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Require { kinds, at } => {
                let kinds = Some(kinds.into_iter().collect());
                obey(&at, &Order::RequireApproval(kinds.clone()), &policy(kinds.as_ref()))
            }
            Self::Off { at } => obey(&at, &Order::RequireApproval(None), &policy(None)),
            Self::List { at } => {
                let found = read(&Cluster::open(&at)?)?;
                let requests = || {
                    found.waiting.iter().map(|request| format!("\n{}\n", shown(request))).collect::<String>()
                };
                at.output.print(&found, || format!("{}\n{}", policy(found.kinds.as_ref()), requests()))
            }
            Self::Give { id, yes, at } => {
                let cluster = Cluster::open(&at)?;
                let request =
                    read(&cluster)?.waiting.into_iter().find(|request| request.digest.short() == id);
                let request = request.with_context(|| {
                    format!("no request {id} waits for approval; `rhumb approval list` shows all")
                })?;
                say!("{}", shown(&request));
                if confirm("Approve this?", yes)? {
                    cluster.ask(async || cluster.operator.approve(&id).await)?;
                    at.output
                        .print(&request, || format!("approved; {} can do this for an hour\n", request.by))?;
                }
                Ok(())
            }
        }
    }
}

fn read(cluster: &Cluster) -> anyhow::Result<Approvals> {
    let mut found = Approvals::default();
    for record in cluster.access()? {
        match record {
            Record::ApprovalPolicy(kinds) => found.kinds = Some(kinds),
            Record::ApprovalRequest(it) if it.approved_by.is_none() && it.expires_unix_ms > moment::now() => {
                found.waiting.push(it);
            }
            _ => {}
        }
    }
    Ok(found)
}

fn policy(kinds: Option<&BTreeSet<Kind>>) -> String {
    let Some(kinds) = kinds else { return "nothing needs approval".to_owned() };
    kinds.iter().fold("these need approval: all that only admins may do".to_owned(), |text, kind| {
        format!("{text}, {kind}")
    })
}

fn shown(request: &ApprovalRequest) -> String {
    format!("{}: {} wants to\n  {}", request.digest.short(), request.by, request.what.replace('\n', "\n  "))
}

fn kind(text: &str) -> Result<Kind, String> {
    let known = Kind::ALL.into_iter().find(|kind| kind.as_str() == text);
    known.ok_or_else(|| format!("the kinds are {}", Kind::ALL.map(Kind::as_str).join(", ")))
}
