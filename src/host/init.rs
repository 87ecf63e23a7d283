//! `rhumb init`: creates a cluster, with this host as its first.

use super::found::{Founding, TOKENS_LAST, invite};
use super::layout::Layout;
use super::options::{OwnOptions, own_name};
use super::receipt::{self, Member, Receipt};
use super::{step, units};
use crate::commands::prepared::Prepared;
use crate::commands::{context, login};
use crate::token::{self, Voters};
use anyhow::Context;
use clap::Args;
use disk::{Readers, write_atomically};
use identity::Role;
use models::built_in;
use operator::{Cluster, Plan, Resources, invitation, key, moment};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use terminal::failure::{Problems, WrongUsage};
use terminal::options::Output;
use terminal::say;
use types::access::join::port;
use types::access::{Grant, Level};
use types::intent::{Deployment, Key, Model, Placement, Resource, Tenant, Version};
use types::{ApiKey, HostPort, ModelName, NodeKey, NodeName, RegionName, TenantName, ZoneName};

#[derive(Debug, Args)]
pub struct Init {
    /// Regions, separated by commas; this host is in the first
    #[arg(long, value_name = "NAMES", value_delimiter = ',', required = true)]
    regions: Vec<RegionName>,
    #[command(flatten)]
    own: OwnOptions,
    /// Roles of this host, and of those that the printed tokens are for
    #[arg(
        long,
        value_name = "ROLES",
        value_delimiter = ',',
        value_parser = super::options::role,
        default_value = "control-plane,edge,region-agent"
    )]
    roles: Vec<Role>,
    /// Availability zone of these hosts
    #[arg(long, value_name = "NAME", default_value = invitation::ZONE)]
    zone: ZoneName,
    /// Name of the cluster [default: a random one]
    #[arg(long, value_name = "NAME")]
    cluster: Option<NodeName>,
    /// Your name as its first admin [default: your user name]
    #[arg(long, value_name = "NAME")]
    operator: Option<NodeName>,
    /// Directory with ca.pem and ca-key.pem of your own CA, or that of `rhumb host invite --offline` [default: a new one]
    #[arg(long, value_name = "DIR")]
    authority: Option<PathBuf>,
    /// Leave out the tenant `demo`, its key and the built-in model
    #[arg(long)]
    empty: bool,
    /// Where to save your credentials [default: ~/.config/rhumb/context.toml]
    #[arg(long, value_name = "FILE")]
    context: Option<PathBuf>,
    /// Write the tokens and the API key to files in this directory, instead of printing them
    #[arg(long, value_name = "DIR")]
    secrets_to: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    layout: Layout,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Done<'a> {
    #[serde(flatten)]
    member: &'a Member,
    changed: bool,
    #[serde(flatten)]
    secrets: &'a Secrets,
}

#[derive(Default, Serialize)]
struct Secrets {
    tokens: Vec<ForHost>,
    api_key: Option<Shown>,
}

#[derive(Serialize)]
struct ForHost {
    region: RegionName,
    #[serde(flatten)]
    token: Shown,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Shown {
    Secret(String),
    File(PathBuf),
}

impl Init {
    #[tokio::main]
    pub async fn run(self) -> anyhow::Result<()> {
        let Self { layout, own, regions, roles, zone, cluster, operator, authority, empty, .. } = &self;
        self.check()?;
        Founding::clear_unfinished(layout)?;
        let others = json!({
            "regions": regions, "roles": roles, "zone": zone, "cluster": cluster, "operator": operator, "authority": authority,
            "empty": empty, "secrets-to": self.secrets_to,
        });
        let asked = receipt::asked(own, others)?;
        if let Some(receipt) = Receipt::read(layout).filter(|receipt| receipt.asked.contains_key("regions")) {
            receipt.compare(&asked)?;
            let _ = std::fs::remove_dir_all(layout.staging());
            say!(
                "nothing to do: this host has founded cluster {}; `rhumb host invite` issues tokens",
                receipt.member.cluster
            );
            units::start(layout, &receipt.member.roles).await?;
            return self.output.print(
                &Done { member: &receipt.member, changed: false, secrets: &Secrets::default() },
                String::new,
            );
        }
        let (prepared, context) = (
            self.check_is_new()?,
            context::for_founding(self.context.clone(), layout.last_cluster().as_deref())?,
        );
        self.secrets_to.as_deref().map(context::make_dir).transpose()?;
        let founding = Founding {
            layout,
            own,
            host: NodeKey {
                region: regions[0].clone(),
                node: own.name.clone().map_or_else(|| own_name(None), Ok)?,
            },
            zone: zone.clone(),
            roles: roles.iter().copied().collect(),
            regions,
            cluster: cluster.as_ref(),
            authority: authority.as_deref(),
            prepared,
            token: None,
        };
        let (setup, (mut admin, secrets)) =
            founding.run(async |founded, at| self.fill(founded, at).await).await?;
        let receipt = Receipt::new(asked, &setup);
        let own_voter = HostPort::from_parts(&setup.address, port(Role::ControlPlane))
            .context("the address is malformed")?;
        admin.voters.iter_mut().for_each(|voter| voter.address = own_voter.clone());
        admin.save(&context)?;
        setup.install(layout, Some(&receipt))?;
        let Member { cluster, host, roles, .. } = &receipt.member;
        step("cluster", format!("{cluster}, with {host} as its first host: {}", Role::list(roles)));
        step(
            "operator",
            format!("{}, as admin; credentials in {}", admin.identity.name().name, context.display()),
        );
        let started = units::start(layout, roles).await;
        let public = own.public_address.map_or(setup.address.clone(), |public| public.to_string());
        let next_steps = || self.next_steps(&setup.address, &public, &secrets);
        self.output.print(&Done { member: &receipt.member, changed: true, secrets: &secrets }, next_steps)?;
        started.map(drop)
    }

    fn check(&self) -> anyhow::Result<()> {
        let wrong = |words: &str| Err(WrongUsage(words.to_owned()).into());
        if !self.roles.contains(&Role::ControlPlane) || self.roles.contains(&Role::Operator) {
            return wrong("--roles: must have control-plane, and may have edge, region-agent and dns");
        }
        if self.regions.iter().collect::<BTreeSet<_>>().len() < self.regions.len() {
            return wrong("--regions: a region is given twice");
        }
        self.layout.require_rights()
    }

    /// Returns the tokens that were made for the cluster.
    fn check_is_new(&self) -> anyhow::Result<Prepared> {
        let mut files =
            Role::OF_HOSTS.into_iter().flat_map(|role| [self.layout.config(role), self.layout.data(role)]);
        if let Some(found) = files.find(|it| it.exists()) {
            let next = "`rhumb host invite` prints the command for more hosts; to start over, run `rhumb host leave --local` first";
            return Err(Problems::one(
                format!("this host is set up already: {} exists", found.display()),
                next,
            ));
        }
        let prepared = self.authority.as_deref().map(Prepared::read).transpose()?.unwrap_or_default();
        if prepared.voters().next().is_some() {
            let problem = "the directory of --authority has tokens for voters, and this command cannot tell whether they have a cluster";
            return Err(Problems::one(
                problem,
                "run `rhumb join` with --authority and --wait on each voter's host, and on this one too",
            ));
        }
        Ok(prepared)
    }

    /// Writes the first resources, and lets the operator join.
    async fn fill(&self, founded: &Cluster, at: &Voters) -> anyhow::Result<(login::Credentials, Secrets)> {
        let mut secrets = Secrets::default();
        if !self.empty && Role::USUAL.iter().all(|role| self.roles.contains(role)) {
            let key = key::generate()?;
            founded.commit(&Plan::put(&Resources::new(), self.demo(&key)?)).await?;
            secrets.api_key = Some(self.show("api-key", key.reveal())?);
        }
        for (at, region) in
            self.regions.iter().cycle().enumerate().take(self.regions.len().max(VOTERS)).skip(1)
        {
            let roles = BTreeSet::from_iter(
                self.roles.iter().copied().filter(|role| at < VOTERS || *role != Role::ControlPlane),
            );
            if !roles.is_empty() {
                let token = invite(
                    founded,
                    Grant::Host { region: region.clone(), zone: self.zone.clone(), name: None, roles },
                )
                .await?;
                let token = self.show(&format!("{}-{region}.token", at + 1), token.reveal())?;
                secrets.tokens.push(ForHost { region: region.clone(), token });
            }
        }
        let name = self.operator.clone().unwrap_or_else(login::user_name);
        let token =
            invite(founded, Grant::Operator { name, level: Level::Admin, until_unix_ms: None }).await?;
        let claim = token::random_secret()?;
        Ok((login::redeem(token::look(at, &token, claim, false).await?, token, claim).await?, secrets))
    }

    fn show(&self, name: &str, secret: String) -> anyhow::Result<Shown> {
        let Some(path) = self.secrets_to.as_deref().map(|dir: &Path| dir.join(name)) else {
            return Ok(Shown::Secret(secret));
        };
        write_atomically(&path, secret + "\n", Readers::Owner)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Shown::File(path))
    }

    /// What a first request needs. Every host with an agent has the model's files.
    fn demo(&self, key: &ApiKey) -> anyhow::Result<[Resource; 5]> {
        let (tenant, model): (TenantName, ModelName) = (DEMO.parse()?, built_in::NAME.parse()?);
        let (version, dir) =
            (built_in::version(), built_in::dir(&self.layout.state().join(built_in::MODELS)));
        let placements = self.regions.iter().map(|region| Placement::per_node(region.clone(), 1)).collect();
        Ok([
            Resource::Tenant(Tenant::named(tenant.clone())),
            Resource::Key(Key::new(key, tenant)),
            Resource::Model(Model::named(model.clone()).into()),
            Resource::Version(Box::new(Version::new(
                version,
                model.clone(),
                format!("file://{}", dir.display()),
            ))),
            Resource::Deployment(Box::new(Deployment::new(model, version, placements))),
        ])
    }

    fn next_steps(&self, address: &str, public: &str, Secrets { tokens, api_key }: &Secrets) -> String {
        let mut text = "\nWith two more hosts, the cluster survives the loss of one. Install the package on each, then:\n".to_owned();
        let width = tokens.iter().map(|it| it.region.as_str().len()).max().unwrap_or(0);
        for ForHost { region, token } in tokens {
            let voter = if *region == self.regions[0] { address } else { public };
            let token = match token {
                Shown::Secret(token) => token.clone(),
                Shown::File(path) => format!("--token-file {}", path.display()),
            };
            text += &format!("  in {:width$}  sudo rhumb join {voter} {token}\n", region.as_str());
        }
        let until = moment::shown(moment::from_now(TOKENS_LAST));
        text += &format!("Each works once, until {until}. `rhumb host invite` issues more.\n");
        if let Some((key, edge)) = api_key.as_ref().zip(HostPort::from_parts(address, port(Role::Edge))) {
            let header = match key {
                Shown::Secret(key) => format!("'authorization: Bearer {key}'"),
                Shown::File(path) => format!("\"authorization: Bearer $(cat {})\"", path.display()),
            };
            text += &format!(
                "\nA first request, with a key of the tenant `{DEMO}` that is not shown again:\n  \
                 curl --cacert {} https://{edge}/v1/chat/completions -H {header} \\\n    \
                 -H 'content-type: application/json' \\\n    \
                 -d '{{\"model\": \"{}\", \"messages\": [{{\"role\": \"user\", \"content\": \"What is Rhumb?\"}}]}}'\n",
                self.layout.clients_authority().display(),
                built_in::NAME,
            );
        }
        text
    }
}

const VOTERS: usize = 3;
const DEMO: &str = "demo";
