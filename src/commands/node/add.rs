//! `rhumb node add`: makes a running server a node, with the models that it lists.

use super::inspect::Inspector;
use super::offers::offers;
use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed};
use anyhow::Context;
use clap::Args;
use disk::files;
use identity::files::Paths;
use operator::node::add::{NewServer, Offer, Server};
use outbound::Trust;
use serde::Serialize;
use std::path::{Path, PathBuf};
use stock::Listing;
use terminal::say;
use terminal::table::table;
use types::intent::{Dialect, Node, Revision};
use types::{BaseUrl, NodeName, RegionName, ServerKey, ZoneName};

#[derive(Debug, Args)]
pub struct Add {
    /// Address of the server, such as http://10.0.0.7:8000, with or without /v1
    url: BaseUrl,
    /// Region of the server [default: the only one, or the first of a sandbox]
    #[arg(long)]
    region: Option<RegionName>,
    /// Zone of the server [default: the first of its region]
    #[arg(long)]
    zone: Option<ZoneName>,
    /// Name of the node [default: its engine and a number]
    #[arg(long)]
    name: Option<NodeName>,
    /// A model to offer; with =SERVED, clients use NAME for what the server calls SERVED. Can be repeated [default: all
    /// that the server lists]
    #[arg(long, value_name = "NAME[=SERVED]")]
    model: Vec<Offer>,
    /// File with the server's API key; - reads standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Concurrent requests from each edge [default: 256]
    #[arg(long)]
    slots: Option<u32>,
    /// What edges treat the server as, if a proxy hides that: vllm, sglang, llama.cpp, ollama, or generic for none of
    /// them [default: auto]
    #[arg(long)]
    dialect: Option<Dialect>,
    /// A change that edges make from the first request, such as no-effort or at-most-8192-tokens. Can be repeated, and
    /// replaces the node's quirks; `none` removes them
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    quirk: Option<Vec<String>>,
    /// The version that it serves, for rollouts; a new name is registered [default: the deployed one]
    #[arg(long, value_name = "NAME")]
    version: Option<String>,
    /// Its part where prefill runs apart from decode, or none [default: none]
    #[arg(long, value_parser = ["prefill", "decode", "none"])]
    role: Option<String>,
    /// For a prefill server of vLLM: prompts with fewer uncached tokens stay at the decode server [default: 2048]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    from_tokens: Option<u32>,
    /// For a prefill server of SGLang: its --disaggregation-bootstrap-port [default: 8998]
    #[arg(long, value_name = "PORT", allow_negative_numbers = true)]
    bootstrap_port: Option<u16>,
    /// CA by which this command verifies an https:// server [default: this host's and the cluster's, like an edge]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Added<'a> {
    #[serde(flatten)]
    server: &'a Server,
    /// Null if nothing changed.
    revision: Option<Revision>,
}

impl Add {
    pub async fn run(self) -> anyhow::Result<()> {
        let key = self.key_file.as_deref().map(read_key).transpose()?;
        let (cluster, home) = (self.at.connect().await?, self.home_of_sandbox());
        let cluster_ca =
            Paths::in_dir(&operator::context::read(&self.at.context.file()?)?.identity).authority;
        let trust = self.cacert.as_deref().map_or(Trust::SystemAnd(&cluster_ca), Trust::Only);
        let inspector = Inspector { key: key.as_ref(), trust };
        let (url, list) = inspector.inspect(&self.url).await?;
        let Self {
            region,
            zone,
            name,
            model: models,
            slots,
            dialect,
            quirk,
            version,
            from_tokens,
            bootstrap_port,
            ..
        } = self;
        let role = self.role.map(|role| role.parse().ok());
        let quirks = quirk.map(|names| if names == ["none"] { Vec::new() } else { names });
        let new = NewServer {
            url,
            region,
            home,
            zone,
            name,
            models,
            key,
            slots,
            dialect,
            quirks,
            version,
            role,
            from_tokens,
            bootstrap_port,
        };
        let known = cluster.read(NewServer::KINDS).await?;
        let listing = Listing::parse(&list, new.dialect(&known)).unwrap_or_default();
        let offered = offers(&new.models, &listing, new.existing(&known).and_then(Node::server));
        let (plan, server) = new.plan(&known, listing.engine, offered.map_err(operator::Error::from)?)?;
        let revision = change::approved(|| cluster.commit(&plan)).await?;
        let Server { node, base_url, engine, models, is_new } = &server;
        match revision {
            None => say!("nothing to do: node/{node} is up to date"),
            Some(revision) => {
                let done = if *is_new { "added" } else { "changed" };
                say!(
                    "{done} node/{node} at revision {revision}: {} at {base_url}",
                    engine.unwrap_or("a server")
                );
            }
        }
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        let change = Added { server: &server, revision };
        self.at.output.print(&Confirmed { change, unconfirmed_edges }, || render(models))
    }

    fn home_of_sandbox(&self) -> Option<RegionName> {
        let paths = self.at.context.named().is_none().then(|| self.at.context.sandbox().ok())??;
        Some(sandbox::kept_layout(&paths).ok()?.hosts().next()?.region)
    }
}

fn read_key(path: &Path) -> anyhow::Result<ServerKey> {
    let text = files::read_text(path, KEY_FILE_BYTES_MAX).context("cannot read the file in `--key-file`")?;
    text.parse().context("the file in `--key-file` has no valid key")
}

fn render(offers: &[Offer]) -> String {
    let cells = |offer: &Offer| {
        let context = offer.context_length.map_or("-".to_owned(), |tokens| tokens.to_string());
        [offer.name.to_string(), offer.served_as.to_string(), context]
    };
    table(["MODEL", "SERVED AS", "CONTEXT"], offers.iter().map(cells))
}

const KEY_FILE_BYTES_MAX: u64 = 64 << 10;
