//! `rhumb tenant`: tenants, their limits and their policies.

use crate::commands::adapter::files::move_after_change;
use crate::commands::change::{self, Confirmed, Reviewed};
use crate::commands::limits::{self, RemovedLimits};
use crate::commands::{ClusterOptions, key, names};
use clap::{Args, Subcommand};
use operator::limits::LimitsChange;
use operator::tenant::history::{History, Inherited};
use operator::tenant::{self, NewTenant, Row, TenantChange, limits_met};
use operator::{Cluster, api_token, moment};
use serde::Serialize;
use std::collections::BTreeMap;
use std::str::FromStr;
use terminal::table::table;
use terminal::{say, stdout};
use types::admin::limits::LimitMet;
use types::intent::{
    BadNearLimit, EnginePriority, Kind, NearLimit, OnStale, PromptCache, ResourceId, Resume, Transcripts,
};
use types::{ClusterVersion, GuardName, ModelName, Priority, RegionName, SubjectId, TenantName, ToolName};

#[derive(Debug, Subcommand)]
pub enum Tenant {
    /// Create a tenant; options for its policy create a policy of the same name
    Create(Box<Create>),
    /// Change a tenant's limits, models, guards and policy; options that are not given keep their value
    Set(Box<Set>),
    /// Reject all requests of a tenant, whichever key they have; running ones finish
    Suspend {
        /// Name of the tenant
        name: TenantName,
        /// Reject only the tokens of this subject, as `rhumb request explain` shows it
        #[arg(long, value_name = "ID")]
        subject: Option<SubjectId>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// End a suspension
    Unsuspend {
        /// Name of the tenant
        name: TenantName,
        /// End that of this subject instead
        #[arg(long, value_name = "ID")]
        subject: Option<SubjectId>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// List tenants
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a tenant, its policy, its keys, and the limits that it meets now
    Show {
        /// Name of the tenant
        name: TenantName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Make all edges forget the cached responses of a tenant
    ///
    /// Run it after a server has got other weights under the same version. `rhumb tenant set --cache` turns the cache on.
    ClearCache {
        /// Name of the tenant
        name: TenantName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove a tenant, and end its API tokens; revoke its keys first
    Remove {
        /// Name of the tenant
        name: TenantName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct Create {
    /// Name of the tenant
    name: TenantName,
    #[command(flatten)]
    limits: limits::LimitOptions,
    #[command(flatten)]
    access: AccessOptions,
    #[command(flatten)]
    policy_options: PolicyOptions,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Set {
    /// Name of the tenant
    name: TenantName,
    /// Set the limits for this model only, which apply in addition to the tenant's
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    #[command(flatten)]
    limits: limits::LimitOptions,
    #[command(flatten)]
    lifted: RemovedLimits,
    #[command(flatten)]
    access: AccessOptions,
    #[command(flatten)]
    policy_options: PolicyOptions,
    /// Do not ask for confirmation if the tenant loses the last place of a model
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

/// What the keys of a tenant may use and see.
#[derive(Debug, Args)]
struct AccessOptions {
    /// The only models that its keys may use, separated by commas, or all [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    models: Option<Vec<ModelName>>,
    /// The private models that exist for it, separated by commas, or none [default: none]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    private_models: Option<Vec<ModelName>>,
    /// The guards that check its requests and responses, separated by commas, or none [default: none]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    guards: Option<Vec<GuardName>>,
    /// The hosted tools that its requests may use, separated by commas, or none [default: none]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    tools: Option<Vec<ToolName>>,
    /// Whether each of its keys may read the usage and limits of the whole tenant, at /v1/usage [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    share_usage: Option<bool>,
}

/// Options that go into the tenant's policy.
#[derive(Debug, Args)]
pub struct PolicyOptions {
    /// Regions that may serve the tenant, separated by commas, or all [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    regions: Option<Vec<RegionName>>,
    /// Priority when capacity is short: interactive, standard or batch, which is preempted first
    #[arg(long, value_name = "CLASS")]
    priority: Option<Priority>,
    /// How to resume a stream when its engine dies: exact, approximate or off
    #[arg(long, value_name = "HOW")]
    resume: Option<Resume>,
    /// Limits while the control plane is unreachable: each edge's guaranteed share (floor), twice that while most
    /// voters refuse connections (hold), or none (open) [default: hold]
    #[arg(long, value_name = "HOW")]
    on_stale: Option<OnStale>,
    /// What to do shortly before a limit is reached, such as 80%:lower-class or 80%:cap-output=256; off for
    /// nothing
    #[arg(long, value_name = "PERCENT:WHAT")]
    near_limit: Option<Near>,
    /// Another name by which the tenant's clients may request a model; NAME= removes it. Can be repeated
    #[arg(long, value_name = "NAME=MODEL", value_parser = alias)]
    alias: Vec<(ModelName, Option<ModelName>)>,
    /// The `priority` that servers without an agent get: none (omit), by the request's class (class), or what the client
    /// sent (client) [default: omit]
    #[arg(long, value_name = "HOW")]
    engine_priority: Option<EnginePriority>,
    /// Whether engines cache the tenant's prompts separately (tenant), or with those of others (shared) [default:
    /// tenant]
    #[arg(long, value_name = "HOW")]
    prompt_cache: Option<PromptCache>,
    /// How long later requests can refer to a response of /v1/responses, such as 1h; 0 erases them and stores none
    /// [default: 0]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    keep_responses: Option<u32>,
    /// Whether a model's fallbacks may respond in its place, at their own prices [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    fallbacks: Option<bool>,
    /// Whether requests may have the fields that engines accept from routers, such as kv_transfer_params and lora_path. They
    /// can stop an engine, and reach the data of other tenants [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    engine_fields: Option<bool>,
    /// Whether a key is suspended as soon as `rhumb key list --suspicious` would show it [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    suspend_suspicious_keys: Option<bool>,
    /// How long edges answer a repeated request from their cache, free of charge, such as 10m; 0 turns that off
    /// [default: 0]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    cache: Option<u32>,
    /// How long the files of its batches are kept, such as 30d; 0 erases all files and batches, and allows none [default: 0]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    keep_files: Option<u32>,
    /// Whether the planner adds replicas for a batch that would otherwise miss its window [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    scale_for_batches: Option<bool>,
    /// Whether the subjects of tokens store files, batches and responses for the whole tenant, as keys with a secret do [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    subjects_share: Option<bool>,
    /// Whether arguments of tool calls stream at once, also where a stream then cannot be resumed inside of a call [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    live_tool_calls: Option<bool>,
    /// Whether requests may choose a service_tier, such as flex: the class and the price of batches [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    service_tiers: Option<bool>,
    /// The model that embeds for its vector stores, which also need `--keep-files`; or none [default: none]
    #[arg(long, value_name = "MODEL")]
    embedder: Option<ModelName>,
    /// The model that orders the results of their searches, or none [default: none]
    #[arg(long, value_name = "MODEL")]
    reranker: Option<ModelName>,
    /// How long its chats are kept for training, such as 7d; only admins may. 0 erases them with their exports [default: 0]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    keep_transcripts: Option<u32>,
    /// The share of its chats that is kept [default: 100]
    #[arg(long, value_name = "PERCENT", value_parser = per_million, requires = "keep_transcripts")]
    transcript_sample: Option<u32>,
}

/// `None` for `off`.
#[derive(Debug, Clone, Copy)]
struct Near(Option<NearLimit>);

/// What `--json` prints of a tenant.
#[derive(Debug, Serialize)]
struct WithKeys {
    #[serde(flatten)]
    tenant: Row,
    keys: Vec<operator::key::Row>,
}

/// What `show --json` prints.
#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    tenant: WithKeys,
    limits_met: Vec<LimitMet>,
}

/// What `create --json` prints.
#[derive(Debug, Serialize)]
struct Created {
    #[serde(flatten)]
    tenant: WithKeys,
    /// The history of a removed tenant with the same name; null if there was none.
    history: Option<History>,
}

impl Tenant {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(create) => create.run().await,
            Self::Set(set) => set.run().await,
            Self::Suspend { name, subject, at } => set(&name, &suspension(true, subject), true, &at).await,
            Self::Unsuspend { name, subject, at } => set(&name, &suspension(false, subject), true, &at).await,
            Self::List { at } => {
                let cluster = at.connect().await?;
                let known = cluster.read(&[Kind::Tenant, Kind::Policy, Kind::Key]).await?;
                let mut all_keys = Vec::from_iter(operator::key::rows(&known));
                // The table only counts them.
                if at.output.json {
                    operator::key::add_histories(&cluster, &mut all_keys).await?;
                }
                let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
                all_keys.into_iter().for_each(|key| keys.entry(key.tenant.clone()).or_default().push(key));
                let with_keys =
                    |tenant: Row| WithKeys { keys: keys.remove(&tenant.name).unwrap_or_default(), tenant };
                let rows: Vec<_> = tenant::rows(&known).into_iter().map(with_keys).collect();
                at.output.print(&rows, || render_list(&rows))
            }
            Self::Show { name, at } => {
                let cluster = at.connect().await?;
                let (tenant, limits_met) =
                    tokio::join!(get(&cluster, &name), limits_met::read(&cluster, &name));
                let shown = Shown { tenant: tenant?, limits_met };
                let Shown { tenant: WithKeys { tenant, keys }, limits_met } = &shown;
                at.output
                    .print(&shown, || format!("{}\n{}", render(tenant, limits_met), key::COLUMNS.table(keys)))
            }
            Self::ClearCache { name, at } => super::cache::clear(&name, &at).await,
            Self::Remove { name, yes, at } => {
                let cluster = at.connect().await?;
                let plan = match tenant::plan_remove(&cluster, &name, None).await {
                    Err(gone @ operator::Error::NotFound(_)) => {
                        return change::removed_before(&at, &cluster, gone, ResourceId::Tenant(name)).await;
                    }
                    plan => plan?,
                };
                say!("{plan}");
                change::review(&cluster, &plan).await;
                announce_tokens(&cluster, &name).await?;
                change::remove(&at, &cluster, &plan, ResourceId::Tenant(name), yes).await
            }
        }
    }
}

impl Create {
    async fn run(self) -> anyhow::Result<()> {
        let Self { name, limits, access, policy_options, at } = self;
        let cluster = at.connect().await?;
        let history = History::read(&cluster, &name).await?;
        let settings =
            TenantChange { limits: limits.change(&RemovedLimits::default()), ..access.with(policy_options) };
        key::note_unknown_models(&cluster, settings.models.iter().flatten().flatten()).await?;
        let new = NewTenant { name: name.clone(), settings };
        if new.exists(&cluster).await? {
            say!("nothing to do: tenant/{name} exists with these settings");
        } else {
            say!("created tenant/{name} at revision {}", change::write(&cluster, &new.plan()).await?);
            history.iter().for_each(|history| say!("{}", render_history(history)));
        }
        if new.settings.tools.is_some() {
            super::tool::note_unusable(&cluster, &name).await;
        }
        if at.output.json {
            stdout::print_json(&Created { tenant: get(&cluster, &name).await?, history })?;
        }
        Ok(())
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let Self { name, model, limits, lifted, access, policy_options, yes, at } = self;
        let keeps_sample = policy_options.transcript_sample.is_none();
        let mut wanted = access.with(policy_options);
        if keeps_sample
            && let Some(Some(transcripts)) = &mut wanted.transcripts
            && let Some(before) = tenant::get(&at.connect().await?, &name).await?.transcripts
        {
            transcripts.per_million = before.per_million;
        }
        match model {
            None => wanted.limits = limits.change(&lifted),
            Some(model) => wanted.model_limits = Some(Some([(model, Some(limits.change(&lifted)))].into())),
        }
        set(&name, &wanted, yes, &at).await
    }
}

impl AccessOptions {
    fn with(self, policy: PolicyOptions) -> TenantChange {
        TenantChange {
            models: self.models.map(|models| names::unless("all", models)),
            private_models: self
                .private_models
                .map(|models| names::unless("none", models).unwrap_or_default()),
            guards: self.guards.map(|guards| names::unless("none", guards).unwrap_or_default()),
            tools: self.tools.map(|tools| names::unless("none", tools).unwrap_or_default()),
            share_usage: self.share_usage,
            ..policy.into()
        }
    }
}

fn suspension(is_suspended: bool, subject: Option<SubjectId>) -> TenantChange {
    match subject {
        None => TenantChange { suspended: Some(is_suspended), ..TenantChange::default() },
        Some(_) if is_suspended => TenantChange { suspend_subject: subject, ..TenantChange::default() },
        Some(_) => TenantChange { unsuspend_subject: subject, ..TenantChange::default() },
    }
}

async fn set(name: &TenantName, wanted: &TenantChange, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = tenant::plan_change(&cluster, name, wanted, None).await?;
    key::note_unknown_models(&cluster, wanted.models.iter().flatten().flatten()).await?;
    let stranded = change::review(&cluster, &plan).await;
    if !change::accepts(&stranded, yes)? {
        return Ok(());
    }
    let revision = change::set(&cluster, &plan, format!("tenant/{name}")).await?;
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
    move_after_change(at, &cluster, &stranded).await;
    if wanted.tools.is_some() || wanted.regions.is_some() {
        super::tool::note_unusable(&cluster, name).await;
    }
    if at.output.json {
        let change = Confirmed { change: get(&cluster, name).await?, unconfirmed_edges };
        stdout::print_json(&Reviewed { change, stranded })?;
    }
    Ok(())
}

/// Says what the removal of a tenant does to its API tokens.
async fn announce_tokens(cluster: &Cluster, name: &TenantName) -> operator::Result<()> {
    let version = operator::cluster_version::current(cluster).await?;
    if version < ClusterVersion::ISSUES_API_TOKENS {
        return Ok(());
    }
    for api_token::Row { name: token, .. } in api_token::for_tenant(cluster, name).await? {
        match version.require(ClusterVersion::GOVERNS_TENANTS) {
            Ok(()) => say!("- API token {token} ends for this tenant"),
            Err(_) => say!(
                "note: API token {token} stays valid for this name; run `rhumb access api-token revoke {token}`"
            ),
        }
    }
    Ok(())
}

impl From<PolicyOptions> for TenantChange {
    fn from(options: PolicyOptions) -> Self {
        Self {
            regions: options.regions.map(|regions| names::unless("all", regions)),
            priority: options.priority,
            resume: options.resume,
            on_stale: options.on_stale,
            near_limit: options.near_limit.map(|near| near.0),
            aliases: (!options.alias.is_empty()).then(|| Some(options.alias.into_iter().collect())),
            engine_priority: options.engine_priority,
            prompt_cache: options.prompt_cache,
            keep_responses_seconds: options.keep_responses.map(Some),
            fallbacks: options.fallbacks,
            engine_fields: options.engine_fields,
            suspend_suspicious_keys: options.suspend_suspicious_keys,
            cache_seconds: options.cache.map(Some),
            keep_files_seconds: options.keep_files.map(Some),
            scale_for_batches: options.scale_for_batches,
            subjects_share: options.subjects_share,
            live_tool_calls: options.live_tool_calls,
            service_tiers: options.service_tiers,
            embedder: options.embedder.map(unless_none),
            reranker: options.reranker.map(unless_none),
            transcripts: options.keep_transcripts.map(|keep_seconds| {
                let per_million = options.transcript_sample.unwrap_or(Transcripts::ALL_CHATS);
                (keep_seconds > 0).then_some(Transcripts { keep_seconds, per_million })
            }),
            // These belong to the tenant. They are named, so that a new field of a policy cannot lack its flag.
            limits: LimitsChange::default(),
            model_limits: None,
            models: None,
            private_models: None,
            suspended: None,
            suspend_subject: None,
            unsuspend_subject: None,
            share_usage: None,
            guards: None,
            tools: None,
            clear_cache: false,
            cancel_batch: None,
            policy: None,
        }
    }
}

fn seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = terminal::duration::parse(text)?.as_millis().div_ceil(1000);
    Ok(seconds.try_into().unwrap_or(u32::MAX))
}

fn per_million(text: &str) -> Result<u32, &'static str> {
    let percent =
        text.trim_end_matches('%').parse::<f64>().ok().filter(|percent| (0.0001..=100.0).contains(percent));
    percent
        .map(|percent| (percent * 10_000.0).round() as u32)
        .ok_or("must be a percentage from 0.0001 to 100")
}

fn alias(text: &str) -> anyhow::Result<(ModelName, Option<ModelName>)> {
    let Some((name, model)) = text.split_once('=') else { anyhow::bail!("write it as NAME=MODEL") };
    Ok((name.parse()?, (!model.is_empty()).then(|| model.parse()).transpose()?))
}

impl FromStr for Near {
    type Err = BadNearLimit;

    fn from_str(text: &str) -> Result<Self, BadNearLimit> {
        (text != "off").then(|| text.parse()).transpose().map(Self)
    }
}

async fn get(cluster: &Cluster, name: &TenantName) -> operator::Result<WithKeys> {
    let (tenant, keys) =
        tokio::try_join!(tenant::get(cluster, name), operator::key::list(cluster, Some(name)))?;
    Ok(WithKeys { tenant, keys })
}

fn render_list(rows: &[WithKeys]) -> String {
    let head = ["TENANT", "STATE", "REGIONS", "PRIORITY", "RESUME", "KEYS", "LIMITS"];
    let cells = |WithKeys { tenant: row, keys }: &WithKeys| {
        let models = match row.model_limits.len() {
            0 => String::new(),
            count => format!(" (and of {count} models)"),
        };
        [
            row.name.to_string(),
            state(row).to_owned(),
            names::render("all", row.regions.as_deref()),
            row.priority.to_string(),
            row.resume.to_string(),
            keys.len().to_string(),
            limits::render(&row.limits) + &models,
        ]
    };
    table(head, rows.iter().map(cells))
}

fn state(row: &Row) -> &'static str {
    if row.suspended { "suspended" } else { "active" }
}

fn unless_none(model: ModelName) -> Option<ModelName> {
    (model.as_str() != "none").then_some(model)
}

fn render(row: &Row, limits_met: &[LimitMet]) -> String {
    // Without `..`, so that a new field cannot be left out.
    let Row {
        name,
        policy,
        regions,
        priority,
        resume,
        on_stale,
        near_limit,
        aliases,
        engine_priority,
        prompt_cache,
        keep_responses_seconds,
        fallbacks,
        engine_fields,
        suspend_suspicious_keys,
        cache_seconds,
        keep_files_seconds,
        scale_for_batches,
        subjects_share,
        live_tool_calls,
        service_tiers,
        embedder,
        reranker,
        transcripts,
        limits,
        model_limits,
        models,
        private_models,
        suspended: _,
        suspended_subjects,
        share_usage,
        guards,
        tools,
        created_unix_ms,
        revision,
        last_revision: _,
    } = row;
    let met = |met: &LimitMet| format!("{}, {} s ago", limits_met::in_words(met), met.ago_seconds);
    let or_none = |text: Option<String>| text.unwrap_or("none".to_owned());
    let line = |name: &str, value: &dyn std::fmt::Display| format!("{name:20} {value}\n");
    let per_model = model_limits.iter();
    let per_model =
        per_model.map(|(model, limits)| line(&format!("limits for {model}"), &limits::render(limits)));
    [
        line("tenant", name),
        line("state", &state(row)),
        suspended_subjects.iter().map(|subject| line("suspended subject", subject)).collect(),
        limits_met.iter().map(|it| line("meets limit", &met(it))).collect(),
        line("models", &names::render("all", models.as_deref())),
        line("private models", &names::render("none", Some(private_models))),
        line("guards", &names::render("none", Some(guards))),
        if tools.is_empty() { String::new() } else { line("tools", &names::render("none", Some(tools))) },
        line("policy", &or_none(policy.as_ref().map(ToString::to_string))),
        line("regions", &names::render("all", regions.as_deref())),
        line("priority", priority),
        line("resume", resume),
        line("limits", &limits::render(limits)),
        per_model.collect(),
        aliases.iter().map(|(name, model)| line(&format!("alias {name}"), model)).collect(),
        line("near a limit", &or_none(near_limit.map(|near| near.to_string()))),
        line("limits on stale", on_stale),
        line("engine priority", engine_priority),
        line("prompt cache", prompt_cache),
        line("keeps responses", &or_none(keep_responses_seconds.map(terminal::duration::shown_seconds))),
        line("response cache", &or_none(cache_seconds.map(terminal::duration::shown_seconds))),
        line("keeps files", &or_none(keep_files_seconds.map(terminal::duration::shown_seconds))),
        line("late batches", &if *scale_for_batches { "get replicas" } else { "expire" }),
        line("subjects share", &if *subjects_share { "yes" } else { "no" }),
        line("tool calls", &if *live_tool_calls { "live" } else { "may be held" }),
        embedder.as_ref().map(|model| line("embedder", model)).unwrap_or_default(),
        reranker.as_ref().map(|model| line("reranker", model)).unwrap_or_default(),
        transcripts
            .map(|kept| line("keeps transcripts", &super::transcript::in_words(kept)))
            .unwrap_or_default(),
        line("service tiers", &if *service_tiers { "yes" } else { "no" }),
        line("fallbacks", &if *fallbacks { "yes" } else { "no" }),
        line("engine fields", &if *engine_fields { "yes" } else { "no" }),
        line("suspicious keys", &if *suspend_suspicious_keys { "suspended" } else { "only listed" }),
        line("shares usage", &if *share_usage { "yes" } else { "no" }),
        line("created", &moment::shown(*created_unix_ms)),
        line("revision", revision),
    ]
    .concat()
}

fn render_history(History { removed_unix_ms, usage }: &History) -> String {
    let until = removed_unix_ms.map(|at| format!(", until {}", moment::shown(at))).unwrap_or_default();
    let existed = format!("note: a tenant with this name existed before{until}");
    let usage = match usage {
        Some(Inherited { requests: 0, .. }) => return format!("{existed}; it has no usage"),
        Some(Inherited { requests, cost }) => format!(": {requests} requests, cost {cost}"),
        None => String::new(),
    };
    format!(
        "{existed}; its usage counts for the new one{usage}\nnote: what it has spent of a budget or daily limit stays \
         spent until the month or day ends, even after `rhumb usage erase`; only a higher limit allows more"
    )
}
