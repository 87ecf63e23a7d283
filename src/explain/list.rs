//! `rhumb request list`: the latest requests of all edges, with filters.

use super::{Edges, Way, ask_directly};
use crate::commands::status::render::cell;
use clap::Args;
use operator::{moment, requests};
use std::time::Duration;
use terminal::options::Output;
use terminal::table::table;
use terminal::{duration, say};
use types::admin::request::{Event, Filter, Only, RequestTrace};
use types::{
    GuardName, GuardRuleName, IssuerName, KeyId, ModelName, Network, NodeKey, RegionName, TenantName,
};

#[derive(Debug, Args)]
pub struct List {
    /// Only those of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    /// Only those that were sent with this key, or with a token that stands for it
    #[arg(long, value_name = "KEY-ID")]
    key: Option<KeyId>,
    /// Only those with a token of this subject: its `sub`, or the hash that requests show
    #[arg(long)]
    subject: Option<String>,
    /// Only those with a token of this issuer
    #[arg(long, value_name = "NAME")]
    issuer: Option<IssuerName>,
    /// Only those from this address or network
    #[arg(long, value_name = "NETWORK")]
    address: Option<Network>,
    /// Only those with this x-request-id, or whose response has this id
    #[arg(long)]
    id: Option<String>,
    /// Only those that began within this time, such as 10m
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    since: Option<Duration>,
    /// Only those that began at least this long ago
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    until: Option<Duration>,
    /// Only those that this guard has blocked, masked, flagged or failed to check
    #[arg(long, value_name = "NAME")]
    guard: Option<GuardName>,
    /// Only those that this rule of a guard has matched; `model` for what its model has flagged
    #[arg(long, value_name = "NAME")]
    rule: Option<GuardRuleName>,
    /// Only those for this model
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// Only those that entered this region, or were sent there
    #[arg(long, value_name = "NAME")]
    region: Option<RegionName>,
    /// Only those that were sent to this node
    #[arg(long, value_name = "REGION/NODE")]
    node: Option<NodeKey>,
    /// Only those with this HTTP status
    #[arg(long, value_parser = clap::value_parser!(u16).range(100..600))]
    status: Option<u16>,
    /// Only those with this error code, such as no_capacity
    #[arg(long)]
    code: Option<String>,
    /// failed, slow, or troubled, which is either of these or more than one attempt
    #[arg(long, value_name = "KIND")]
    only: Option<Only>,
    /// Number of requests
    #[arg(long, value_name = "N", default_value_t = Filter::LIMIT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(Filter::LIMIT_MAX)))]
    last: u16,
    #[command(flatten)]
    edges: Edges,
    #[command(flatten)]
    output: Output,
}

impl List {
    pub async fn run(self) -> anyhow::Result<()> {
        if let (Some(since), Some(until)) = (self.since, self.until) {
            anyhow::ensure!(
                until < since,
                "--until must be shorter than --since, since both count back from now"
            );
        }
        let ago = |time| moment::ago(time).0;
        let filter = Filter {
            tenant: self.tenant,
            key: self.key,
            subject: self.subject,
            issuer: self.issuer,
            address: self.address,
            id: self.id,
            from_unix_ms: self.since.map(ago),
            until_unix_ms: self.until.map(ago),
            model: self.model,
            guard: self.guard,
            rule: self.rule,
            region: self.region,
            node: self.node,
            status: self.status,
            code: self.code,
            only: self.only,
            limit: Some(self.last),
        };
        let list = match self.edges.way(None).await? {
            Way::Voters(cluster) => requests::list(&cluster, &filter).await?,
            Way::Direct(addresses) => {
                let responses = ask_directly(addresses, &requests::path(&filter)?).await;
                anyhow::ensure!(responses.iter().any(|(_, response)| response.is_ok()), "no edge responds");
                requests::List::new(&filter, responses)
            }
        };
        if !list.silent_edges.is_empty() {
            say!(
                "note: these edges have not sent their requests, or are too old for this filter: {}",
                list.silent_edges.join(", ")
            );
        }
        let head = [
            "TIME (UTC)",
            "ID",
            "TENANT",
            "MODEL",
            "EDGE",
            "NODE",
            "STATUS",
            "OUTCOME",
            "FIRST TOKEN",
            "KEY",
            "ADDRESS",
        ];
        self.output.print(&list, || table(head, list.items.iter().map(row)))
    }
}

fn row(request: &RequestTrace) -> [String; 11] {
    let end = request.ended.as_ref();
    let outcome = end.map_or("running".to_owned(), |end| {
        let slow = if end.is_slow { ", slow" } else { "" };
        let attempts = if end.attempts > 1 { format!(", {} attempts", end.attempts) } else { String::new() };
        format!("{}{slow}{attempts}", end.code.as_ref().unwrap_or(&end.ended))
    });
    let findings = request.steps.iter().filter_map(|step| {
        let Event::Guarded { outcome, rule: Some(rule), .. } = &step.event else { return None };
        Some(format!(", {outcome} {rule}"))
    });
    let outcome = outcome + &String::from_iter(std::collections::BTreeSet::from_iter(findings));
    [
        moment::time_of_day(request.began_unix_ms),
        request.id.clone(),
        cell(request.tenant.as_ref(), ""),
        cell(request.model.as_ref(), ""),
        request.edge.clone(),
        cell(request.nodes.last(), ""),
        cell(end.and_then(|end| end.status), ""),
        outcome,
        cell(end.and_then(|end| end.first_token_ms), " ms"),
        cell(request.key, ""),
        cell(request.address, ""),
    ]
}
