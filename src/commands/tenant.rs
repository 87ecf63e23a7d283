//! `rhumb tenant`: tenants, their limits and their policies.

use crate::commands::cluster::{Cluster, Removed, Resources, not_there};
use crate::commands::confirm::confirm;
use crate::commands::difference::{self, Difference};
use crate::commands::history::History;
use crate::commands::unconfirmed::{self, Confirmed};
use crate::commands::{ClusterOptions, key, limits};
use crate::failure::Problems;
use crate::say::say;
use crate::stdout;
use crate::table::table;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::collections::BTreeMap;
use std::str::FromStr;
use types::intent::{
    BadNearLimit, Change, EnginePriority, Expect, Kind, Limits, NearLimit, OnStale, Operation, Policy,
    PromptCache, Resource, ResourceId, Resume, Stored, Tenant as Intent,
};
use types::{ModelName, PolicyName, Priority, RegionName, TenantName, UnixMs};

#[derive(Debug, Subcommand)]
pub enum Tenant {
    /// Create a tenant; options for its policy create a policy of the same name
    Create(Box<Create>),
    /// Change a tenant's limits and policy; options that are not given keep their value
    Set(Box<Set>),
    /// List tenants
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a tenant, its policy and its keys
    Show {
        /// Name of the tenant
        name: TenantName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove a tenant; revoke its keys first
    Delete {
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
    lifted: limits::RemovedLimits,
    #[command(flatten)]
    policy_options: PolicyOptions,
    #[command(flatten)]
    at: ClusterOptions,
}

/// Options that go into the tenant's policy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args)]
pub struct PolicyOptions {
    /// Regions that may serve the tenant, separated by commas [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    regions: Option<Vec<RegionName>>,
    /// Priority when capacity is short: interactive, standard or batch, which is preempted first
    #[arg(long, value_name = "CLASS")]
    priority: Option<Priority>,
    /// How to resume a stream when its engine dies: exact, approximate or off
    #[arg(long, value_name = "HOW")]
    resume: Option<Resume>,
    /// Limits while the control plane does not answer: each edge's guaranteed share (floor), twice that while most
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
    /// Whether vLLM and SGLang cache the tenant's prompts separately (tenant), or with those of others (shared) [default:
    /// tenant]
    #[arg(long, value_name = "HOW")]
    prompt_cache: Option<PromptCache>,
    /// How long later requests can refer to a response of /v1/responses, such as 1h; 0 erases them and keeps none
    /// [default: 0]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    keep_responses: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Near {
    Off,
    At(NearLimit),
}

/// What `--json` prints of a tenant, with the defaults of its policy filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Row {
    name: TenantName,
    policy: Option<PolicyName>,
    /// Null = all.
    regions: Option<Vec<RegionName>>,
    priority: Priority,
    resume: Resume,
    on_stale: OnStale,
    near_limit: Option<NearLimit>,
    aliases: BTreeMap<ModelName, ModelName>,
    engine_priority: EnginePriority,
    prompt_cache: PromptCache,
    /// Null = none are kept.
    keep_responses_seconds: Option<u32>,
    /// Missing limits do not apply.
    limits: Limits,
    model_limits: BTreeMap<ModelName, Limits>,
    created_unix_ms: UnixMs,
    revision: u64,
    keys: Vec<key::Row>,
}

/// What `create --json` prints.
#[derive(Debug, Serialize)]
struct Created {
    #[serde(flatten)]
    tenant: Row,
    /// Of a removed tenant with the same name; null if there was none.
    history: Option<History>,
}

impl Tenant {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(create) => create.run(),
            Self::Set(set) => set.run(),
            Self::List { at } => {
                let known = Cluster::open(&at)?.read(KINDS)?;
                list(&rows(&known), at.output.json)
            }
            Self::Show { name, at } => {
                let row = row(&Cluster::open(&at)?, name)?;
                at.output.print(&row, || row.shown())
            }
            Self::Delete { name, yes, at } => delete(&name, yes, &at),
        }
    }
}

impl Create {
    fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let json = self.at.output.json;
        let name = self.name.clone();
        let history = History::of(&cluster, &name)?;
        let put = |resource| Change { expect: Expect::AbsentOrRemoved, operation: Operation::Put(resource) };
        let revision = cluster.write(self.resources().into_iter().map(put).collect(), false)?;
        say!("created tenant/{name} at revision {revision}");
        if let Some(history) = &history {
            say!("{history}");
        }
        if json {
            stdout::print_json(&Created { tenant: row(&cluster, name)?, history })?;
        }
        Ok(())
    }

    /// The policy gets the name of its tenant.
    fn resources(self) -> Vec<Resource> {
        let Self { name, limits, policy_options, .. } = self;
        let policy =
            policy_options.is_given().then(|| policy_options.over(Policy::named(policy_name(&name))));
        let tenant = Intent {
            policy: policy.as_ref().map(|policy| policy.name.clone()),
            limits: limits.over(Limits::NONE).into(),
            ..Intent::named(name)
        };
        policy.map(Resource::Policy).into_iter().chain([Resource::Tenant(tenant)]).collect()
    }
}

impl Set {
    fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let known = cluster.read(KINDS)?;
        let wanted = self.wanted(&known)?;
        let differences: Vec<_> =
            wanted.iter().filter_map(|resource| difference::of_one(&known, resource)).collect();
        let mut unconfirmed_edges = Vec::new();
        if differences.is_empty() {
            say!("nothing to do: tenant/{} is up to date", self.name);
        } else {
            for difference in &differences {
                say!("{difference}");
            }
            let revision = cluster.write(changes(differences), false)?;
            say!("changed at revision {revision}");
            unconfirmed_edges = unconfirmed::named(&cluster, revision, CHANGED, unconfirmed::FOLLOWS);
        }
        if self.at.output.json {
            stdout::print_json(&Confirmed { change: row(&cluster, self.name)?, unconfirmed_edges })?;
        }
        Ok(())
    }

    /// The tenant, and its policy if that changes, with the values from the command line.
    fn wanted(&self, known: &Resources) -> anyhow::Result<Vec<Resource>> {
        let id = ResourceId::Tenant(self.name.clone());
        let Some(Resource::Tenant(kept)) = known.get(&id).map(|stored| &stored.resource) else {
            return Err(not_there(&id));
        };
        let mut tenant = kept.clone();
        let change = |limits: Limits| self.limits.over(self.lifted.from(limits));
        match &self.model {
            None => tenant.limits = change(*tenant.limits).into(),
            Some(model) => {
                let mut of_models = BTreeMap::clone(&tenant.model_limits);
                let limits = change(of_models.remove(model).unwrap_or_default());
                if !limits.is_empty() {
                    of_models.insert(model.clone(), limits);
                }
                tenant.model_limits = of_models.into();
            }
        }
        let policy = match self.policy_options.is_given() {
            false => None,
            true => Some(self.policy_options.over(changeable_policy(known, kept)?)),
        };
        if let Some(policy) = &policy {
            tenant.policy = Some(policy.name.clone());
        }
        Ok(policy.map(Resource::Policy).into_iter().chain([Resource::Tenant(tenant)]).collect())
    }
}

/// A new policy is meant, also if a former one had its name.
fn changes(mut differences: Vec<Difference>) -> Vec<Change> {
    differences.iter_mut().for_each(Difference::allow_removed);
    differences.into_iter().map(Difference::into_change).collect()
}

/// The policy to change: one that only this tenant has, or a new one.
fn changeable_policy(known: &Resources, tenant: &Intent) -> anyhow::Result<Policy> {
    let id = ResourceId::Policy(tenant.policy.clone().unwrap_or_else(|| policy_name(&tenant.name)));
    let kept = match known.get(&id).map(|stored| &stored.resource) {
        Some(Resource::Policy(policy)) => Some(policy),
        _ => None,
    };
    let problem = match (&tenant.policy, kept) {
        (None, None) => return Ok(Policy::named(policy_name(&tenant.name))),
        (None, Some(_)) => format!("{id}: exists already, but tenant/{} does not use it", tenant.name),
        (Some(_), None) => return Err(not_there(&id)),
        (Some(name), Some(policy)) => match &users(known, name)[..] {
            [_] => return Ok(policy.clone()),
            all => format!("{id}: is used by {} tenants, not only by tenant/{}", all.len(), tenant.name),
        },
    };
    let next = vec![format!("`rhumb get {id}` prints it as a file; change it for all with `rhumb apply`")];
    Err(Problems { problems: vec![problem], next }.into())
}

impl PolicyOptions {
    fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// The policy with the values from the command line replaced.
    fn over(&self, policy: Policy) -> Policy {
        let mut aliases = BTreeMap::clone(&policy.aliases);
        for (name, model) in self.alias.clone() {
            aliases.remove(&name);
            aliases.extend(model.map(|model| (name, model)));
        }
        Policy {
            name: policy.name,
            aliases: aliases.into(),
            engine_priority: self.engine_priority.unwrap_or(policy.engine_priority),
            prompt_cache: self.prompt_cache.unwrap_or(policy.prompt_cache),
            keep_responses_seconds: self
                .keep_responses
                .or(policy.keep_responses_seconds)
                .filter(|seconds| *seconds > 0),
            regions: self.regions.clone().or(policy.regions),
            priority: self.priority.unwrap_or(policy.priority),
            resume: self.resume.unwrap_or(policy.resume),
            on_stale: self.on_stale.unwrap_or(policy.on_stale),
            near_limit: match self.near_limit {
                None => policy.near_limit,
                Some(Near::Off) => None,
                Some(Near::At(near)) => Some(near),
            },
        }
    }
}

fn seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = crate::duration::parse(text)?.as_millis().div_ceil(1000);
    Ok(seconds.try_into().unwrap_or(u32::MAX))
}

fn alias(text: &str) -> anyhow::Result<(ModelName, Option<ModelName>)> {
    let Some((name, model)) = text.split_once('=') else { anyhow::bail!("write it as NAME=MODEL") };
    Ok((name.parse()?, (!model.is_empty()).then(|| model.parse()).transpose()?))
}

impl FromStr for Near {
    type Err = BadNearLimit;

    fn from_str(text: &str) -> Result<Self, BadNearLimit> {
        if text == "off" { Ok(Self::Off) } else { text.parse().map(Self::At) }
    }
}

fn delete(name: &TenantName, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = Cluster::open(at)?;
    let known = cluster.read(&["tenant", "policy"])?;
    let id = ResourceId::Tenant(name.clone());
    let mut stored: Vec<&Stored> = known.get(&id).into_iter().collect();
    if stored.is_empty() {
        return Err(not_there(&id));
    }
    stored.extend(own_policy(&known, name));
    for one in &stored {
        say!("- {}", one.resource.id());
    }
    if !confirm("Remove it?", yes)? {
        return Ok(());
    }
    let changes = stored.into_iter().map(|stored| Change {
        expect: Expect::Revision(stored.revision),
        operation: Operation::Delete(stored.resource.id()),
    });
    // One tenant that was named is never a mistake in size.
    let revision = cluster.write(changes.collect(), true)?;
    say!("removed {id} at revision {revision}");
    let unconfirmed_edges = unconfirmed::named(&cluster, revision, CHANGED, unconfirmed::FOLLOWS);
    if at.output.json {
        let change = Removed { id, revision: Some(revision.0) };
        stdout::print_json(&Confirmed { change, unconfirmed_edges })?;
    }
    Ok(())
}

/// The policy that `create` made for the tenant, unless others use it too.
fn own_policy<'a>(known: &'a Resources, name: &TenantName) -> Option<&'a Stored> {
    let policy = policy_name(name);
    (users(known, &policy) == [name]).then(|| known.get(&ResourceId::Policy(policy))).flatten()
}

fn users<'a>(known: &'a Resources, policy: &PolicyName) -> Vec<&'a TenantName> {
    let user = |stored: &'a Stored| match &stored.resource {
        Resource::Tenant(tenant) if tenant.policy.as_ref() == Some(policy) => Some(&tenant.name),
        _ => None,
    };
    known.values().filter_map(user).collect()
}

fn policy_name(tenant: &TenantName) -> PolicyName {
    tenant.as_str().parse().expect("tenants and policies are named by the same pattern")
}

fn row(cluster: &Cluster, name: TenantName) -> anyhow::Result<Row> {
    let row = rows(&cluster.read(KINDS)?).into_iter().find(|row| row.name == name);
    row.ok_or_else(|| not_there(&ResourceId::Tenant(name)))
}

fn rows(known: &Resources) -> Vec<Row> {
    let mut all_keys: BTreeMap<TenantName, Vec<key::Row>> = BTreeMap::new();
    key::rows(known).into_iter().for_each(|key| all_keys.entry(key.tenant.clone()).or_default().push(key));
    known
        .values()
        .filter_map(|stored| {
            let Resource::Tenant(tenant) = &stored.resource else { return None };
            let policy = tenant.policy.clone().and_then(|name| {
                match &known.get(&ResourceId::Policy(name))?.resource {
                    Resource::Policy(policy) => Some(policy.clone()),
                    _ => None,
                }
            });
            let Policy {
                name: _,
                regions,
                priority,
                resume,
                on_stale,
                near_limit,
                engine_priority,
                prompt_cache,
                aliases,
                keep_responses_seconds,
            } = policy.unwrap_or_else(|| Policy::named(policy_name(&tenant.name)));
            let keys = all_keys.remove(&tenant.name).unwrap_or_default();
            let Intent { name, policy, limits, model_limits } = tenant.clone();
            Some(Row {
                name,
                policy,
                regions,
                priority,
                resume,
                on_stale,
                near_limit,
                aliases: BTreeMap::clone(&aliases),
                engine_priority,
                prompt_cache,
                keep_responses_seconds,
                limits: *limits,
                model_limits: BTreeMap::clone(&model_limits),
                created_unix_ms: stored.created_unix_ms,
                revision: stored.revision.0,
                keys,
            })
        })
        .collect()
}

fn list(rows: &[Row], json: bool) -> anyhow::Result<()> {
    if json {
        stdout::print_json(&rows)?;
        return Ok(());
    }
    let head = ["TENANT", "REGIONS", "PRIORITY", "RESUME", "KEYS", "LIMITS"];
    let cells = |row: &Row| {
        let models = match row.model_limits.len() {
            0 => String::new(),
            count => format!(" (and of {count} models)"),
        };
        [
            row.name.to_string(),
            row.shown_regions(),
            row.priority.to_string(),
            row.resume.to_string(),
            row.keys.len().to_string(),
            limits::shown(&row.limits) + &models,
        ]
    };
    stdout::print(&table(head.map(str::to_owned), rows.iter().map(cells)))?;
    Ok(())
}

impl Row {
    fn shown_regions(&self) -> String {
        match &self.regions {
            None => "all".to_owned(),
            Some(regions) => regions.iter().map(RegionName::as_str).collect::<Vec<_>>().join(","),
        }
    }

    fn shown(&self) -> String {
        let or_none = |text: Option<String>| text.unwrap_or("none".to_owned());
        let facts = [
            ("tenant".to_owned(), self.name.to_string()),
            ("policy".to_owned(), or_none(self.policy.as_ref().map(ToString::to_string))),
            ("regions".to_owned(), self.shown_regions()),
            ("priority".to_owned(), self.priority.to_string()),
            ("resume".to_owned(), self.resume.to_string()),
            ("limits".to_owned(), limits::shown(&self.limits)),
        ];
        let of_models = self
            .model_limits
            .iter()
            .map(|(model, limits)| (format!("limits for {model}"), limits::shown(limits)));
        let aliases = self.aliases.iter().map(|(name, model)| (format!("alias {name}"), model.to_string()));
        let others = [
            ("near a limit".to_owned(), or_none(self.near_limit.map(|near| near.to_string()))),
            ("limits on stale".to_owned(), self.on_stale.to_string()),
            ("engine priority".to_owned(), self.engine_priority.to_string()),
            ("prompt cache".to_owned(), self.prompt_cache.to_string()),
            (
                "keeps responses".to_owned(),
                or_none(self.keep_responses_seconds.map(|seconds| format!("{seconds} s"))),
            ),
            ("created".to_owned(), crate::moment::shown(self.created_unix_ms)),
            ("revision".to_owned(), self.revision.to_string()),
        ];
        let rows = facts.into_iter().chain(of_models).chain(aliases).chain(others);
        let facts: String = rows.map(|(name, value)| format!("{name:20} {value}\n")).collect();
        format!("{facts}\n{}", key::shown(&self.keys))
    }
}

const KINDS: &[&str] = &["tenant", "policy", "key"];
/// What changes with a tenant.
const CHANGED: &[Kind] = &[Kind::Tenant, Kind::Policy];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::document::tests::known;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(subcommand)]
        tenant: Tenant,
    }

    fn line(words: &str) -> Tenant {
        Line::try_parse_from(format!("x {words}").split_whitespace()).unwrap().tenant
    }

    /// What `tenant set acme` would change, as it is shown.
    fn set(text: &str, words: &str) -> Result<Vec<String>, String> {
        let Tenant::Set(set) = line(&format!("set acme {words}")) else { panic!() };
        let known = known(text);
        let wanted = set.wanted(&known).map_err(|error| error.to_string())?;
        let differences = wanted.iter().filter_map(|resource| difference::of_one(&known, resource));
        Ok(differences.map(|difference| difference.to_string()).collect())
    }

    const ACME: &str = "[[tenant]]\nname = 'acme'\nlimits.requests_per_minute = 10\n\
                        model_limits.m.tokens_per_day = 5\n";
    const WITH_POLICY: &str =
        "[[policy]]\nname = 'gold'\npriority = 'batch'\n[[tenant]]\nname = 'acme'\npolicy = 'gold'\n";

    #[test]
    fn a_new_tenant_gets_a_policy_only_if_needed() {
        let Tenant::Create(create) = line("create acme --requests-per-minute 600") else { panic!() };
        let [Resource::Tenant(tenant)] = &create.resources()[..] else { panic!() };
        assert_eq!((tenant.limits.requests_per_minute, &tenant.policy), (Some(600), &None));
        let near = "create acme --near-limit 80%:cap-output=256 --on-stale floor";
        let Tenant::Create(create) = line(near) else { panic!() };
        let [Resource::Policy(policy), Resource::Tenant(tenant)] = &create.resources()[..] else { panic!() };
        assert_eq!(policy.near_limit.unwrap().to_string(), "80%:cap-output=256");
        assert_eq!((policy.on_stale, tenant.policy.as_ref()), (OnStale::Floor, Some(&policy.name)));
    }

    #[test]
    fn options_that_are_not_given_keep_their_value() {
        let same: [String; 0] = [];
        assert_eq!(set(ACME, "").unwrap(), same);
        assert_eq!(set(ACME, "--requests-per-minute 10").unwrap(), same);
        assert_eq!(
            set(ACME, "--tokens-per-minute 7 --no-limit requests-per-minute").unwrap(),
            ["~ tenant/acme  limits.requests_per_minute: 10 -> (none)\n\
              ~ tenant/acme  limits.tokens_per_minute: (none) -> 7"]
        );
        assert_eq!(
            set(ACME, "--model m --requests-per-minute 3").unwrap(),
            ["~ tenant/acme  model_limits.m.requests_per_minute: (none) -> 3"]
        );
        assert_eq!(
            set(ACME, "--model m --no-limit all").unwrap(),
            ["~ tenant/acme  model_limits.m.tokens_per_day: 5 -> (none)"]
        );
        assert!(set("", "").unwrap_err().contains("tenant/acme: not found"));
    }

    #[test]
    fn only_a_policy_of_one_tenant_is_changed() {
        assert_eq!(
            set(ACME, "--on-stale open").unwrap(),
            ["+ policy/acme", "~ tenant/acme  policy: (none) -> \"acme\""]
        );
        assert_eq!(
            set(WITH_POLICY, "--on-stale open --near-limit 80%:cap-output=9").unwrap(),
            ["~ policy/gold  near_limit.action: (none) -> \"cap-output\"\n\
              ~ policy/gold  near_limit.from_percent: (none) -> 80\n\
              ~ policy/gold  near_limit.max_tokens: (none) -> 9\n\
              ~ policy/gold  on_stale: \"hold\" -> \"open\""]
        );
        let shared = format!("{WITH_POLICY}[[tenant]]\nname = 'beta'\npolicy = 'gold'\n");
        assert!(set(&shared, "--on-stale open").unwrap_err().contains("policy/gold: is used by 2 tenants"));
        let other = format!("{ACME}[[policy]]\nname = 'acme'\n");
        assert!(set(&other, "--on-stale open").unwrap_err().contains("policy/acme: exists already"));
        assert!(set(&shared, "--requests-per-minute 1").is_ok(), "limits are the tenant's own");
    }

    #[test]
    fn a_new_policy_may_have_the_name_of_a_removed_one() {
        let Tenant::Set(set) = line("set acme --on-stale open") else { panic!() };
        let known = known(ACME);
        let wanted = set.wanted(&known).unwrap();
        let differences = wanted.iter().filter_map(|resource| difference::of_one(&known, resource));
        assert_eq!(changes(differences.collect())[0].expect, Expect::AbsentOrRemoved);
    }

    #[test]
    fn everything_about_a_tenant_is_shown() {
        let rows = rows(&known(&(ACME.to_owned() + "limits.budget_per_month = '250.00'\n")));
        let shown = rows[0].shown();
        for line in [
            "limits               10 requests/min, budget 250/month\n",
            "limits for m         5 tokens/day\n",
            "near a limit         none\n",
            "limits on stale      hold\n",
        ] {
            assert!(shown.contains(line), "{shown}");
        }
        let json = serde_json::to_value(&rows[0]).unwrap();
        assert_eq!(json["limits"]["budget_per_month"], "250");
        assert_eq!(json["model_limits"]["m"]["tokens_per_day"], 5);
    }
}
