//! `rhumb issuer`: the identity providers whose tokens edges accept.

mod test;

use crate::commands::change::{self, Confirmed};
use crate::commands::limits::{self, LimitOptions, RemovedLimits};
use crate::commands::{ClusterOptions, key};
use anyhow::Context;
use clap::{Args, Subcommand};
use operator::issuer::{self, Grant, IssuerChange, Row, RuleChange};
use operator::{Plan, Resources};
use std::path::PathBuf;
use terminal::table::table;
use terminal::{say, stdout};
use types::intent::{self, ResourceId, Rule};
use types::{IssuerName, KeyId};

#[derive(Debug, Subcommand)]
pub enum Issuer {
    /// Create an issuer
    ///
    /// Its tokens are rejected until `rhumb issuer allow` adds a rule for them.
    Create(Set),
    /// Change an issuer, or create it; options that are not given keep their value
    Set(Set),
    /// Add or change a rule: tokens with a claim stand for a key. The first rule that matches applies
    ///
    /// The limits are for each subject (`sub`), in addition to the key's. Every edge counts them separately.
    Allow(Box<Allow>),
    /// Remove a rule
    Disallow {
        #[command(flatten)]
        of: One,
        /// The claim and its value, as `rhumb issuer show` lists them
        #[arg(value_name = "CLAIM=VALUE", value_parser = condition)]
        condition: (String, String),
    },
    /// Read a token from standard input, and say what edges make of it
    Test(One),
    /// List issuers
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show an issuer and its rules
    Show(One),
    /// Remove an issuer; edges reject its tokens immediately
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
    /// Name of the issuer
    name: IssuerName,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Set {
    #[command(flatten)]
    of: One,
    /// Exactly the `iss` of its tokens, such as https://login.example.com
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// What the `aud` of its tokens must be or contain
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// The claim that has the audience, such as client_id for Amazon Cognito [default: aud]
    #[arg(long, value_name = "CLAIM")]
    audience_claim: Option<String>,
    /// Find its public keys by OpenID Connect discovery, which is the default
    #[arg(long, group = "keys")]
    discover: bool,
    /// Fetch its public keys from here instead
    #[arg(long, value_name = "URL", group = "keys")]
    jwks_url: Option<String>,
    /// Store its public keys from this file instead; run the command again when they change
    #[arg(long, value_name = "FILE", group = "keys")]
    jwks_file: Option<PathBuf>,
    /// Also trust the CA in this PEM file when its public keys are fetched
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Trust only the CAs of each edge's system again
    #[arg(long, conflicts_with = "ca_file")]
    no_ca: bool,
}

#[derive(Debug, Args)]
pub struct Allow {
    #[command(flatten)]
    of: One,
    /// What a claim must be or contain, such as groups=ml or kubernetes.io.namespace=prod
    #[arg(value_name = "CLAIM=VALUE", value_parser = condition)]
    condition: (String, String),
    /// The key that such tokens stand for; `rhumb key create --no-secret` makes one
    #[arg(long, value_name = "ID", value_parser = key::parse_id)]
    key: KeyId,
    /// Put the rule before all others
    #[arg(long)]
    first: bool,
    #[command(flatten)]
    limits: LimitOptions,
    #[command(flatten)]
    lifted: RemovedLimits,
}

impl Issuer {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(set) => {
                change::ensure_new(&set.of.at, ResourceId::Issuer(set.of.name.clone())).await?;
                set.run().await
            }
            Self::Set(set) => set.run().await,
            Self::Allow(allow) => {
                let Allow { of, condition: (claim, has), key, first, limits, lifted } = *allow;
                let grant = Some(Grant { key, subject_limits: limits.change(&lifted), is_first: first });
                of.change(|known, name| RuleChange { claim, has, grant }.plan(known, name)).await
            }
            Self::Disallow { of, condition: (claim, has) } => {
                of.change(|known, name| RuleChange { claim, has, grant: None }.plan(known, name)).await
            }
            Self::Test(One { name, at }) => {
                test::run(&issuer::get(&at.connect().await?, &name).await?, &at).await
            }
            Self::List { at } => {
                let issuers = issuer::list(&at.connect().await?).await?;
                let cells = |it: &intent::Issuer| {
                    [it.name.to_string(), it.url.clone(), it.audience.clone(), it.rules.len().to_string()]
                };
                at.output.print(&issuers, || {
                    table(["ISSUER", "URL", "AUDIENCE", "RULES"], issuers.iter().map(cells))
                })
            }
            Self::Show(One { name, at }) => {
                let row = issuer::get(&at.connect().await?, &name).await?;
                at.output.print(&row, || render(&row))
            }
            Self::Remove { of: One { name, at }, yes } => {
                let cluster = at.connect().await?;
                let plan = issuer::plan_remove(&cluster, &name).await;
                change::remove_unless_gone(&at, &cluster, plan, ResourceId::Issuer(name), yes).await
            }
        }
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let Self { of, url, audience, audience_claim, discover, jwks_url, jwks_file, ca_file, no_ca } = self;
        let read = |path: PathBuf| {
            disk::files::read_text(&path, FILE_BYTES_MAX)
                .with_context(|| format!("cannot read {}", path.display()))
        };
        let jwks = jwks_file.map(read).transpose()?;
        let has_other_keys = discover || jwks_url.is_some() || jwks.is_some();
        let (jwks_url, jwks) = has_other_keys.then_some((jwks_url, jwks)).unzip();
        let ca = if no_ca { Some(None) } else { ca_file.map(read).transpose()?.map(Some) };
        if let Some(Some(pem)) = &ca {
            outbound::oidc::client(Some(pem)).context("--ca-file must have certificates in PEM")?;
        }
        let audience_claim = audience_claim.map(|claim| (claim != jwt::AUDIENCE_CLAIM).then_some(claim));
        let change = IssuerChange { url, audience, audience_claim, jwks_url, jwks, ca };
        of.change(|known, name| change.plan(known, name)).await
    }
}

impl One {
    async fn change(
        self,
        plan: impl FnOnce(&Resources, &IssuerName) -> operator::Result<Plan>,
    ) -> anyhow::Result<()> {
        let (Self { name, at }, cluster) = (&self, self.at.connect().await?);
        let plan = plan(&issuer::read(&cluster, name).await?, name)?;
        change::review(&cluster, &plan).await;
        let revision = change::set(&cluster, &plan, format!("issuer/{name}")).await?;
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        let row = issuer::get(&cluster, name).await?;
        if row.issuer.rules.is_empty() {
            say!("note: it has no rules, so its tokens are rejected; see `rhumb issuer allow --help`");
        }
        if at.output.json {
            stdout::print_json(&Confirmed { change: row, unconfirmed_edges })?;
        }
        Ok(())
    }
}

fn condition(text: &str) -> Result<(String, String), &'static str> {
    let (claim, has) = text.split_once('=').ok_or("must be a claim and its value, such as groups=ml")?;
    Ok((claim.to_owned(), has.to_owned()))
}

fn render(Row { issuer, tenants, revision }: &Row) -> String {
    let intent::Issuer { name, url, audience, audience_claim, jwks_url, jwks, ca, rules } = issuer;
    let claim = audience_claim.as_ref().map(|claim| format!(", in the claim {claim}")).unwrap_or_default();
    let ca = if ca.is_some() { ", with its own CA" } else { "" };
    let keys = jwks_url.as_deref().unwrap_or(if jwks.is_some() { "stored" } else { "by discovery" });
    let cells = |Rule { claim, has, key, subject_limits }: &Rule| {
        let tenant = tenants.get(key).map_or("(the key is revoked)".to_owned(), ToString::to_string);
        [format!("{claim}={has}"), key.to_string(), tenant, limits::render(subject_limits)]
    };
    let rules = table(["RULE", "KEY", "TENANT", "LIMITS OF EACH SUBJECT"], rules.iter().map(cells));
    format!(
        "issuer       {name}\nurl          {url}\naudience     {audience}{claim}\npublic keys  {keys}{ca}\nrevision     {revision}\n\n{rules}"
    )
}

const FILE_BYTES_MAX: u64 = 1 << 20;
