//! `rhumb status`: the state of a cluster as its control plane knows it, or of the sandbox.

pub mod report;
pub mod servers;

use crate::commands::ClusterOptions;
use crate::commands::hosts::Hosts;
use crate::say::say;
use crate::{moment, sandbox};
use clap::Args;
use client::Operator;
use report::{Answer, Report};
use serde::Serialize;
use servers::Servers;
use std::process::ExitCode;
use types::UnixMs;
use types::intent::Kind;

#[derive(Debug, Args)]
pub struct Status {
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Whole<'a> {
    #[serde(flatten)]
    report: &'a Report,
    hosts: &'a Hosts,
    own_certificate_end_unix_ms: UnixMs,
}

impl Status {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let ClusterOptions { context, output } = self.at;
        let Some(file) = context.named() else {
            return sandbox::status::run(&context.sandbox()?, output.json);
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let cluster = runtime.block_on(super::context::connect(&file))?;
        let (report, hosts) =
            (runtime.block_on(ask(cluster.operator())), runtime.block_on(Hosts::ask(&cluster)));
        let own_certificate_end_unix_ms =
            identity::tls::unix_ms(cluster.operator().dialer().identity().current().not_after());
        let hosts_text = hosts.authority_ends().map(|authority| {
            let (authority, own) = (moment::shown(authority), moment::shown(own_certificate_end_unix_ms));
            format!(
                "{}The certificate authority ends on {authority}, and your certificate on {own}.\n\n",
                hosts.table()
            )
        });
        let whole = Whole { report: &report, hosts: &hosts, own_certificate_end_unix_ms };
        output.print(&whole, || hosts_text.unwrap_or_default() + &report.text())?;
        Ok(if report.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Asks all voters about themselves, and the most recent one about regions and nodes.
pub async fn ask(operator: &Operator) -> Report {
    let asked = operator.ask_voters().await;
    let newest = asked.iter().filter_map(|voter| Some((voter.reply.as_ref().ok()?, voter)));
    let newest = newest.max_by_key(|(reply, _)| (reply.incarnation != 0, reply.revision));
    let (mut resources, mut reports) = (None, None);
    if let Some((_, voter)) = newest {
        let (stored, heard) = tokio::join!(voter.resources(&KINDS), voter.reports());
        let failed = |what, why: &str| say!("cannot read {what}: {why}");
        resources = stored.inspect_err(|status| failed("regions and nodes", status.message())).ok();
        reports = heard.inspect_err(|status| failed("the load of nodes", status.message())).ok();
    }
    let servers = Servers::of(
        resources.as_deref().unwrap_or_default(),
        client::operator::status::servers(&asked).await,
    );
    let answers = asked.into_iter().map(|asked| Answer {
        voter: asked.voter,
        reply: asked.reply.map_err(|status| status.message().to_owned()),
    });
    Report::of(&answers.collect::<Vec<_>>(), resources.as_deref(), reports.as_deref(), servers)
}

const KINDS: [Kind; 3] = [Kind::Region, Kind::Node, Kind::Drain];
