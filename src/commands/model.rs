//! `rhumb model`: models and their versions.

mod add;
pub(super) mod files;
mod prefetch;
mod provider_price;

use crate::commands::price::{self, Price};
use crate::commands::{ClusterOptions, change, names};
use clap::{Args, Subcommand};
use operator::model::{self, Row, Timeouts, VersionRow, audience};
use operator::{Applied, moment};
use std::collections::{BTreeMap, BTreeSet};
use terminal::table::printable;
use terminal::table::table;
use terminal::{duration, say, stdout};
use types::intent::{ResourceId, VersionEngine};
use types::{ModelName, RegionName, TenantName};

#[derive(Debug, Subcommand)]
pub enum Model {
    /// Register a version of a model, and print its digest
    ///
    /// A version is its files, and the engine that serves them with its arguments. Nodes fetch the files when they need
    /// them. Those on this machine are uploaded to the voters; repeat the command to continue an upload.
    ///
    /// Without a source, the arguments or the pods of `--target` bring the weights. With only `--name`, it is for servers
    /// that you start yourself.
    Add(Box<add::Add>),
    /// Make all agents of some regions fetch and keep the files of a version
    Prefetch(prefetch::Prefetch),
    /// Change the aliases, fallbacks, `max_tokens` and timeouts of a model
    Set {
        /// Name of the model in the API
        name: ModelName,
        /// Further names by which all tenants may request it; `none` removes them. An alias of another model moves here
        #[arg(long, alias = "alias", value_name = "NAME,…", value_delimiter = ',')]
        aliases: Option<Vec<ModelName>>,
        /// Models to try in this order when it has no capacity, for tenants with `--fallbacks`; `none` removes them
        #[arg(long, value_name = "MODEL,…", value_delimiter = ',')]
        fallbacks: Option<Vec<ModelName>>,
        /// Model for their prompts that exceed its context; `none` removes it
        #[arg(long, value_name = "MODEL")]
        long_context: Option<ModelName>,
        /// The `max_tokens` of requests that have none, or none [default: the largest]
        #[arg(long, value_name = "N", value_parser = tokens)]
        default_max_tokens: Option<Tokens>,
        /// A higher `max_tokens` is lowered to this; or none [default: none]
        #[arg(long, alias = "max-tokens", value_name = "N", value_parser = tokens)]
        largest_max_tokens: Option<Tokens>,
        /// What it expects before a query when it embeds for a vector store, such as 'query: '; empty for nothing
        #[arg(long, value_name = "TEXT")]
        query_prefix: Option<String>,
        /// The same before the chunk of a file, such as 'passage: '
        #[arg(long, value_name = "TEXT")]
        document_prefix: Option<String>,
        /// What the lines of batches pay, as a percentage of its price [default: 100]
        #[arg(long, value_name = "PERCENT")]
        batch_price: Option<u32>,
        /// What the provider in a region charges you for a million tokens, such as openai=2.50/1.25/10; `none` removes it
        #[arg(long, value_name = "REGION=INPUT[/CACHED]/OUTPUT", value_parser = provider_price::parse)]
        provider_price: Vec<(RegionName, Option<types::Price>)>,
        #[command(flatten)]
        timeouts: TimeoutOptions,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Make a model exist only for some tenants; to others it looks like an unknown one
    Restrict {
        /// Name of the model in the API
        name: ModelName,
        /// All tenants that may use it, separated by commas, or none
        #[arg(long, value_name = "NAMES", value_delimiter = ',', required = true)]
        tenants: Vec<TenantName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Make a private model exist for all tenants
    Publish {
        /// Name of the model in the API
        name: ModelName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Set the price of a model's tokens, per million
    ///
    /// Applies to requests that start after this.
    Price(Price),
    /// Remove a model with its versions and its split; remove its deployment and its servers first
    Remove {
        /// Name of the model in the API
        name: ModelName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// List models
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a model's versions, where they run, and their prices
    Show {
        /// Name of the model in the API
        name: ModelName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

/// Timeouts of a model; options that are not given keep their value.
#[derive(Debug, Args)]
pub struct TimeoutOptions {
    /// How long a request may wait for its first token: 1s to 10m [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds)]
    first_token_timeout: Option<u32>,
    /// How long a response may stall before another node takes over: 1s to 10m [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds)]
    stall_timeout: Option<u32>,
    /// The released spelling of `--first-token-timeout`
    #[arg(long, hide = true, conflicts_with = "first_token_timeout", allow_negative_numbers = true)]
    first_token_seconds: Option<u32>,
    /// The released spelling of `--stall-timeout`
    #[arg(long, hide = true, conflicts_with = "stall_timeout", allow_negative_numbers = true)]
    stall_seconds: Option<u32>,
}

/// `None` for `none`.
#[derive(Debug, Clone, Copy)]
pub struct Tokens(Option<u32>);

impl Model {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Add(add) => add.run().await,
            Self::Prefetch(prefetch) => prefetch.run().await,
            Self::Set {
                name,
                aliases,
                fallbacks,
                long_context,
                default_max_tokens,
                largest_max_tokens,
                query_prefix,
                document_prefix,
                batch_price,
                provider_price,
                timeouts,
                at,
            } => {
                let cluster = at.connect().await?;
                let is_some = |name: &ModelName| name.as_str() != "none";
                let others = model::ModelChange {
                    fallbacks: fallbacks.map(|names| names.into_iter().filter(is_some).collect()),
                    long_context: long_context.map(|name| Some(name).filter(is_some)),
                    batch_price_percent: batch_price,
                    provider_prices: provider_price,
                    default_max_tokens: default_max_tokens.map(|it| it.0),
                    largest_max_tokens: largest_max_tokens.map(|it| it.0),
                    query_prefix,
                    document_prefix,
                    aliases: aliases.map(|names| names.into_iter().filter(is_some).collect()),
                };
                let plan = model::plan_change(&cluster, &name, timeouts.into(), others).await?;
                change::review(&cluster, &plan).await;
                change::set(&cluster, &plan, format!("model/{name}")).await?;
                if at.output.json {
                    stdout::print_json(&model::get(&cluster, &name).await?)?;
                }
                Ok(())
            }
            Self::Restrict { name, tenants, at } => {
                set_audience(&name, Some(&names::unless("none", tenants).unwrap_or_default()), &at).await
            }
            Self::Publish { name, at } => set_audience(&name, None, &at).await,
            Self::Price(price) => price.run().await,
            Self::Remove { name, yes, at } => {
                let (cluster, id) = (at.connect().await?, ResourceId::Model(name.clone()));
                match model::plan_remove(&cluster, &name).await {
                    Err(gone @ operator::Error::NotFound(_)) => {
                        change::removed_before(&at, &cluster, gone, id).await
                    }
                    plan => {
                        let plan = plan?;
                        say!("{plan}");
                        change::review(&cluster, &plan).await;
                        change::remove(&at, &cluster, &plan, id, yes).await
                    }
                }
            }
            Self::List { at } => {
                let cluster = at.connect().await?;
                let rows = model::list(&cluster).await?;
                let regions = model::regions(&cluster).await?;
                at.output.print(&rows, || render_list(&rows, &regions))
            }
            Self::Show { name, at } => {
                let cluster = at.connect().await?;
                let row = model::get(&cluster, &name).await?;
                let mut text = render(&row);
                if row.private && !at.output.json {
                    let tenants = audience::tenants(&cluster, &name).await?;
                    text += &format!("private to: {}\n", names::render("none", Some(&tenants)));
                }
                at.output.print(&row, || text)
            }
        }
    }
}

impl From<TimeoutOptions> for Timeouts {
    fn from(options: TimeoutOptions) -> Self {
        Self {
            first_token_seconds: options.first_token_timeout.or(options.first_token_seconds),
            stall_seconds: options.stall_timeout.or(options.stall_seconds),
        }
    }
}

fn tokens(text: &str) -> Result<Tokens, &'static str> {
    if text == "none" {
        return Ok(Tokens(None));
    }
    text.parse().map(|tokens| Tokens(Some(tokens))).map_err(|_| "must be a whole number, or none")
}

async fn set_audience(
    name: &ModelName,
    tenants: Option<&[TenantName]>,
    at: &ClusterOptions,
) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = audience::plan_change(&cluster, name, tenants).await?;
    if let Some(kept) = tenants.filter(|_| !plan.is_empty()) {
        match audience::recent_users(&cluster, name).await {
            Ok(users) => {
                for tenant in users.iter().filter(|tenant| !kept.contains(tenant)).take(NAMED_MAX) {
                    say!("warning: tenant {tenant} has used {name} in the last day, and may no longer");
                }
            }
            Err(why) => say!("note: cannot tell which clients this affects: {why}"),
        }
    }
    let revision = change::set(&cluster, &plan, format!("model/{name}")).await?;
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
    let applied =
        Applied { changes: plan.differences, revision, unconfirmed_edges, stranded: Default::default() };
    at.output.print(&applied, String::new)
}

/// As many as a person reads.
const NAMED_MAX: usize = 10;

/// The environment and the arguments of an engine, much as a shell would have them.
pub fn command_line(VersionEngine { kind, args, env, .. }: &VersionEngine) -> String {
    let word = |text: &str| {
        if text.is_empty() || text.contains(' ') { format!("'{text}'") } else { text.to_owned() }
    };
    let is_secret = |name: &str| {
        ["KEY", "TOKEN", "SECRET", "PASSWORD"].iter().any(|it| name.split('_').any(|part| part == *it))
    };
    let env =
        env.iter().map(|(name, value)| format!("{name}={}", word(if is_secret(name) { "…" } else { value })));
    printable(
        &Vec::from_iter(env.chain([kind.to_string()]).chain(args.iter().map(|arg| word(arg)))).join(" "),
    )
}

fn render_list(rows: &[Row], regions: &BTreeMap<ModelName, BTreeSet<RegionName>>) -> String {
    let head = ["MODEL", "VERSIONS", "DEPLOYED", "REGIONS", "FIRST TOKEN", "STALL"];
    let cells = |row: &Row| {
        let deployed = row.versions.iter().find(|it| row.deployed == Some(it.version));
        let regions = Vec::from_iter(regions.get(&row.name).into_iter().flatten().map(RegionName::as_str));
        [
            row.name.to_string(),
            row.versions.len().to_string(),
            deployed.map_or("-".to_owned(), label),
            names::render("none", Some(&regions)),
            duration::shown_seconds(row.first_token_seconds),
            duration::shown_seconds(row.stall_seconds),
        ]
    };
    table(head, rows.iter().map(cells))
}

/// The name of a version, or else the start of its digest.
fn label(row: &VersionRow) -> String {
    row.name.as_ref().map_or_else(|| row.version.short(), ToString::to_string)
}

fn render(model: &Row) -> String {
    let head = [
        "NAME",
        "VERSION",
        "DEPLOYED",
        "SERVING",
        "ENGINE",
        "ADDED",
        "INPUT / CACHED / OUTPUT PER MILLION",
        "SOURCE",
    ];
    let cells = |row: &VersionRow| {
        let deployed = if model.deployed == Some(row.version) { "yes" } else { "" };
        let serving = row.serving.iter().flatten().map(|(region, replicas)| format!("{region}={replicas}"));
        let engine = row.engine.as_ref().map(|it| match &it.release {
            Some(release) => format!("{}@{release}", it.kind),
            None => it.kind.to_string(),
        });
        [
            row.name.as_ref().map_or("-".to_owned(), ToString::to_string),
            row.version.to_string(),
            deployed.to_owned(),
            Vec::from_iter(serving).join(","),
            engine.unwrap_or_else(|| "-".to_owned()),
            moment::shown(row.created_unix_ms),
            price::render(row.price.as_ref()),
            row.origin.as_ref().filter(|_| row.source.is_empty()).unwrap_or(&row.source).clone(),
        ]
    };
    let mut text = table(head, model.versions.iter().map(cells));
    for row in &model.versions {
        text.extend(
            row.engine.iter().map(|engine| format!("{} runs: {}\n", label(row), command_line(engine))),
        );
        let options = row.settings.options();
        if !options.is_empty() {
            text += &format!("{} runs with: {}\n", label(row), printable(&options.join(" ")));
        }
    }
    if !model.aliases.is_empty() {
        text += &format!("aliases: {}\n", names::render("none", Some(&model.aliases)));
    }
    if !model.fallbacks.is_empty() {
        text += &format!(
            "fallbacks: {}\n",
            Vec::from_iter(model.fallbacks.iter().map(ModelName::as_str)).join(", ")
        );
    }
    text.extend(model.long_context.iter().map(|other| format!("long context: {other}\n")));
    text.extend(model.default_max_tokens.map(|tokens| format!("default max_tokens: {tokens}\n")));
    text.extend(model.largest_max_tokens.map(|tokens| format!("largest max_tokens: {tokens}\n")));
    text.extend(model.query_prefix.iter().map(|prefix| format!("query prefix: {prefix:?}\n")));
    text.extend(model.document_prefix.iter().map(|prefix| format!("document prefix: {prefix:?}\n")));
    for (region, types::Price { input, cached_input, output }) in &model.provider_prices {
        text +=
            &format!("provider in {region} charges: {input} input, {cached_input} cached, {output} output\n");
    }
    if model.batch_price_percent != 100 {
        text += &format!("batches pay: {} %\n", model.batch_price_percent);
    }
    text
}
