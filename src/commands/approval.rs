//! `rhumb access approval`: changes that take two operators.

use crate::commands::{ClusterOptions, change};
use clap::Subcommand;
use operator::access;
use std::collections::BTreeSet;
use terminal::confirm::confirm;
use terminal::say;
use types::access::{ApprovalRequest, Order};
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
        /// From the operator who waits, or from `rhumb access approval list`
        id: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Approval {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Require { kinds, at } => {
                let kinds = Some(kinds.into_iter().collect());
                change::order(&at, &Order::RequireApproval(kinds.clone()), &policy(kinds.as_ref())).await
            }
            Self::Off { at } => change::order(&at, &Order::RequireApproval(None), &policy(None)).await,
            Self::List { at } => {
                let found = access::approvals(&at.connect().await?).await?;
                let requests = || {
                    found.waiting.iter().map(|request| format!("\n{}\n", render(request))).collect::<String>()
                };
                at.output.print(&found, || format!("{}\n{}", policy(found.kinds.as_ref()), requests()))
            }
            Self::Give { id, yes, at } => {
                let cluster = at.connect().await?;
                let request = match access::request(&cluster, &id).await {
                    Err(gone @ operator::Error::Unknown(_)) => {
                        return Ok(
                            super::change::done_before(&cluster, gone, &format!("approve {id}")).await?
                        );
                    }
                    request => request?,
                };
                say!("{}", render(&request));
                if confirm("Approve this?", yes)? {
                    access::approve(&cluster, &id).await?;
                    at.output
                        .print(&request, || format!("approved; {} can do this for an hour\n", request.by))?;
                }
                Ok(())
            }
        }
    }
}

fn policy(kinds: Option<&BTreeSet<Kind>>) -> String {
    let Some(kinds) = kinds else { return "nothing needs approval".to_owned() };
    kinds.iter().fold("these need approval: all that only admins may do".to_owned(), |text, kind| {
        format!("{text}, {kind}")
    })
}

fn render(request: &ApprovalRequest) -> String {
    format!("{}: {} wants to\n  {}", request.digest.short(), request.by, request.what.replace('\n', "\n  "))
}

fn kind(text: &str) -> Result<Kind, String> {
    let known = Kind::managed_by_operators().find(|kind| kind.as_str() == text);
    known.ok_or_else(|| {
        format!("the kinds are {}", Vec::from_iter(Kind::managed_by_operators().map(Kind::as_str)).join(", "))
    })
}
