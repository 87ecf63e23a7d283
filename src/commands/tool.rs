//! `rhumb tool`: the MCP servers that edges call for models.

mod test;

use crate::commands::change::{self, Confirmed};
use crate::commands::{ClusterOptions, names};
use clap::{Args, Subcommand};
use operator::Cluster;
use operator::tool::{self, Row, ToolChange};
use terminal::table::table;
use terminal::{say, stdout};
use types::intent::{self, ResourceId, Serves};
use types::{Money, RegionName, SecretName, TenantName, ToolName};

#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Create a tool; only admins may
    ///
    /// No request can use it until `rhumb tenant set --tools` allows it.
    Create(Set),
    /// Change a tool, or create it; options that are not given keep their value. Only admins may
    Set(Set),
    /// Connect to a tool from this machine as an edge would, list its functions, and optionally call one
    Test(test::Test),
    /// List tools
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a tool and its tenants
    Show(One),
    /// Remove a tool, and take it from its tenants; edges stop calling it immediately
    Remove {
        #[command(flatten)]
        of: One,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct One {
    /// Name of the tool, which clients give as `server_label`
    name: ToolName,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Set {
    #[command(flatten)]
    of: One,
    /// Its MCP endpoint, such as https://search.example.net/mcp
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// The functions of the server that models may call, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    calls: Option<Vec<String>>,
    /// The environment variable of each edge that has its bearer token, such as RHUMB_SECRET_SEARCH
    #[arg(long, value_name = "VARIABLE")]
    secret: Option<SecretName>,
    /// Send no token
    #[arg(long, conflicts_with = "secret")]
    no_secret: bool,
    /// What its one call does: the search of both APIs, that of your own vector database, or getting the text of a PDF [default: none]
    #[arg(long, value_name = "TYPE", value_parser = ["web_search", "file_search", "convert", "none"])]
    serves: Option<String>,
    /// Where it processes data, separated by commas, or anywhere. A tenant with regions must have all of them
    /// [default: anywhere]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    regions: Option<Vec<RegionName>>,
    /// Whether a second call with the same arguments does no harm [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    repeatable: Option<bool>,
    /// What tenants pay for a call that succeeds
    #[arg(long, value_name = "AMOUNT")]
    price: Option<Money>,
    /// Remove its price
    #[arg(long, conflicts_with = "price")]
    no_price: bool,
}

impl Tool {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(set) => {
                change::ensure_new(&set.of.at, ResourceId::Tool(set.of.name.clone())).await?;
                set.run().await
            }
            Self::Set(set) => set.run().await,
            Self::Test(test) => test.run().await,
            Self::List { at } => {
                let rows = tool::list(&at.connect().await?).await?;
                let cells = |Row { tool, tenants, .. }: &Row| {
                    let regions = names::render(ANYWHERE, tool.regions.as_deref());
                    let counts = [tool.calls.len(), tenants.len()].map(|count| count.to_string());
                    let [calls, tenants] = counts;
                    [tool.name.to_string(), tool.url.clone(), calls, regions, or_none(tool.price), tenants]
                };
                at.output.print(&rows, || {
                    table(["TOOL", "URL", "CALLS", "REGIONS", "PRICE", "TENANTS"], rows.iter().map(cells))
                })
            }
            Self::Show(One { name, at }) => {
                let row = tool::get(&at.connect().await?, &name).await?;
                at.output.print(&row, || render(&row))
            }
            Self::Remove { of: One { name, at }, yes } => {
                let cluster = at.connect().await?;
                let plan = tool::plan_remove(&cluster, &name).await;
                change::remove_unless_gone(&at, &cluster, plan, ResourceId::Tool(name), yes).await
            }
        }
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let Self { of, url, calls, secret, no_secret, serves, regions, repeatable, price, no_price } = self;
        let One { name, at } = of;
        let wanted = ToolChange {
            url,
            secret: if no_secret { Some(None) } else { secret.map(Some) },
            calls,
            serves: serves.map(|serves| serves.parse::<Serves>().ok()),
            regions: regions.map(|regions| names::unless(ANYWHERE, regions)),
            repeatable,
            price: if no_price { Some(None) } else { price.map(Some) },
        };
        let cluster = at.connect().await?;
        let plan = wanted.plan(&tool::read(&cluster, &name).await?, &name)?;
        change::review(&cluster, &plan).await;
        let revision = change::set(&cluster, &plan, format!("tool/{name}")).await?;
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        let row = tool::get(&cluster, &name).await?;
        row.outside_regions_of.iter().for_each(|tenant| note_outside_regions(&name, tenant));
        if row.tenants.is_empty() {
            say!("note: no tenant may use it yet; `rhumb tenant set NAME --tools {name}` allows it");
        }
        if at.output.json {
            stdout::print_json(&Confirmed { change: row, unconfirmed_edges })?;
        }
        Ok(())
    }
}

/// Requests do not fail without a search, so the operator would not notice.
pub(super) async fn note_unusable(cluster: &Cluster, tenant: &TenantName) {
    // The change is made, so a failure to read is not one of the command.
    for row in tool::list(cluster).await.unwrap_or_default() {
        if row.outside_regions_of.contains(tenant) {
            note_outside_regions(&row.tool.name, tenant);
        }
    }
}

fn note_outside_regions(tool: &ToolName, tenant: &TenantName) {
    say!("note: {tenant} does not get tool/{tool}, whose --regions are not all among the tenant's regions");
}

fn render(Row { tool, tenants, outside_regions_of, revision }: &Row) -> String {
    let intent::Tool { name, url, secret, calls, serves, regions, repeatable, price } = tool;
    let mut lines = vec![
        ("tool", name.to_string()),
        ("url", url.clone()),
        ("secret", or_none(secret.as_ref())),
        ("calls", calls.join(",")),
        ("serves", or_none(*serves)),
        ("regions", names::render(ANYWHERE, regions.as_deref())),
        ("repeatable", if *repeatable { "yes" } else { "no" }.to_owned()),
        ("price", or_none(*price)),
        ("tenants", names::render("none", Some(tenants))),
    ];
    if !outside_regions_of.is_empty() {
        let barred = names::render("none", Some(outside_regions_of));
        lines.push(("not offered", format!("to {barred}, since it processes data outside of their regions")));
    }
    lines.push(("revision", revision.to_string()));
    lines.into_iter().map(|(label, value)| format!("{label:<13}{value}\n")).collect()
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

const ANYWHERE: &str = "anywhere";
