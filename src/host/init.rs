//! `rhumb init`: creates a cluster, with this host as its first.
//!
//! The first voter runs inside this command, on a staging directory, until the cluster is complete. This host and its
//! operator join it with tokens, like all later ones. So a failure leaves nothing behind.

use super::install::{self, OwnVoter, Setup};
use super::join::{self, Joiner, OwnOptions};
use super::layout::{self, Layout};
use super::{step, units};
use crate::commands::{context, invite, login};
use crate::token;
use anyhow::Context;
use clap::Args;
use client::{Dialer, Operator};
use configuration::Site;
use configuration::voter::Voter;
use identity::{Authority, CERTIFICATE_LIFE, Identity, Live, Name, Role};
use models::built_in;
use operator::invitation::{self, NewInvitation};
use operator::moment;
use operator::{Cluster, Plan, Resources, key};
use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::failure::{Problems, WrongUsage};
use terminal::stdout;
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;
use types::access::join::port;
use types::access::{Grant, Level, Token};
use types::intent::{Deployment, Key, Model, Placement, Rare, Resource, Tenant, Version, Zone};
use types::{ApiKey, DialMap, HostPort, ModelName, NodeKey, NodeName, RegionName, TenantName, ZoneName};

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
    /// Directory with ca.pem and ca-key.pem of your own CA [default: a new one]
    #[arg(long, value_name = "DIR")]
    authority: Option<PathBuf>,
    /// Leave out the tenant `demo`, its key and the built-in model
    #[arg(long)]
    empty: bool,
    /// Where to save your credentials [default: ~/.config/rhumb/context.toml]
    #[arg(long, value_name = "FILE")]
    context: Option<PathBuf>,
    #[command(flatten)]
    layout: Layout,
}

/// What the cluster has given out.
struct Founded {
    setup: Setup,
    admin: login::Credentials,
    tokens: Vec<(RegionName, Token)>,
    key: Option<ApiKey>,
}

impl Init {
    #[tokio::main]
    pub async fn run(self) -> anyhow::Result<()> {
        let (layout, context) = (&self.layout, self.check()?);
        let address = self.own.address.clone().map_or_else(own_address, Ok)?;
        step("address", format!("{address}; --address sets another one"));
        for role in &self.roles {
            join::bind(layout::listen(*role, &address), *role).await?;
            join::bind(layout::admin(*role, &address), *role).await?;
        }
        // Nothing in it has ever been part of a cluster.
        let clear = || std::fs::remove_dir_all(layout.staging());
        let _ = clear();
        let Founded { setup, admin, tokens, key } =
            self.found(&address).await.inspect_err(|_| drop(clear()))?;
        admin.save(&context)?;
        setup.install(layout)?;
        let cluster = &admin.identity.name().cluster;
        step(
            "cluster",
            format!("{cluster}, with {} as its first host: {}", setup.host, Role::list(&setup.roles())),
        );
        step(
            "operator",
            format!("{}, as admin; credentials in {}", admin.identity.name().name, context.display()),
        );
        let started = units::start(layout, &setup.roles()).await;
        stdout::print(&self.next_steps(&address, &tokens, key.as_ref()))?;
        started.map(drop)
    }

    /// Returns where the context file goes.
    fn check(&self) -> anyhow::Result<PathBuf> {
        let wrong = |words: &str| Err(WrongUsage(words.to_owned()).into());
        if !self.roles.contains(&Role::ControlPlane) || self.roles.contains(&Role::Operator) {
            return wrong("--roles: must have control-plane, and may have edge and region-agent");
        }
        if self.regions.iter().collect::<BTreeSet<_>>().len() < self.regions.len() {
            return wrong("--regions: a region is given twice");
        }
        self.layout.require_rights()?;
        let found = Role::OF_HOSTS
            .into_iter()
            .flat_map(|role| [self.layout.config(role), self.layout.data(role)])
            .find(|it| it.exists());
        if let Some(found) = found {
            let next = "`rhumb invite` prints the command for more hosts; to start over, run `rhumb leave --local` first";
            return Err(Problems::one(
                format!("this host is set up already: {} exists", found.display()),
                next,
            ));
        }
        context::for_saving(self.context.clone(), None)
    }

    async fn found(&self, address: &str) -> anyhow::Result<Founded> {
        let (staging, now) = (install::stage(&self.layout)?, OffsetDateTime::now_utc());
        let random = format!("cluster-{}", &token::random_secret()?.digest().short()[..6]);
        let cluster = self.cluster.as_ref().map_or(random, ToString::to_string);
        let authority = match &self.authority {
            Some(dir) => external(dir)?,
            None => Authority::create(&cluster, now)?,
        };
        let node = self.own.name.clone().map_or_else(|| join::own_name(None), Ok)?;
        let host = NodeKey { region: self.regions[0].clone(), node };
        let at = HostPort::of(address, port(Role::ControlPlane)).context("the address is malformed")?;
        let voter = Voter { region: host.region.clone(), name: host.node.clone(), address: at };
        let site = Site {
            region: host.region.clone(),
            admin: layout::admin(Role::ControlPlane, address),
            identity: staging.join("voter"),
            data: staging.join("data"),
            dial_map: DialMap::default(),
        };
        let (listen, voters) = (layout::listen(Role::ControlPlane, address), vec![(FIRST_ID, voter.clone())]);
        let mut file = configuration::control_plane::file(site, host.node.clone(), FIRST_ID, listen, voters);
        file.authority = Some(staging.join("authority"));
        let (data, founder) = (file.data.clone(), staging.join("founder"));
        authority.store(&staging.join("authority"))?;
        authority.issue(
            &Name::on_host(&cluster, Role::ControlPlane, &host),
            &file.identity,
            CERTIFICATE_LIFE,
            now,
        )?;
        let name = Name { name: FOUNDER.parse()?, ..Name::on_host(&cluster, Role::Operator, &host) };
        authority.issue(&name, &founder, time::Duration::HOUR, now)?;
        control_plane::create(&data, &cluster, FIRST_ID)?;
        let prepared =
            control_plane::prepare(file.try_into()?).map_err(|mut problems| problems.swap_remove(0))?;

        let stop = CancellationToken::new();
        let running = tokio::spawn(control_plane::run(prepared, stop.clone()));
        let operator = Operator::new(Dialer::new(Live::new(Identity::load(&founder)?)), vec![voter.listed()]);
        let filled = self.fill(&Cluster::new(operator), &voter, &cluster, address).await;
        stop.cancel();
        running.await??;
        let mut founded = filled?;
        founded.setup.voter = Some(OwnVoter { id: FIRST_ID, founded: Some((data, authority)) });
        Ok(founded)
    }

    /// Writes the first resources, and lets this host and its operator join.
    async fn fill(
        &self,
        founded: &Cluster,
        voter: &Voter,
        cluster: &str,
        address: &str,
    ) -> anyhow::Result<Founded> {
        operator::cluster_version::raise(founded).await.map_err(|error| {
            let next = "give an address of this host with --address, and open its port 7001 in firewalls";
            Problems::one(format!("this host does not reach itself at {}: {error}", voter.address), next)
        })?;
        let key =
            (!self.empty && self.roles.len() == Role::OF_HOSTS.len()).then(key::generate).transpose()?;
        let places = self.regions.iter().flat_map(|region| {
            [
                Resource::Region(invite::locate(region)),
                Resource::Zone(Zone { region: region.clone(), name: self.zone.clone() }),
            ]
        });
        let demo = key.as_ref().map(|key| self.demo(key)).transpose()?;
        founded.commit(&Plan::put(&Resources::new(), places.chain(demo.into_iter().flatten()))).await?;

        let invite = async |grant| {
            let new = NewInvitation::generate(founded, grant, TOKENS_LAST, 1)?;
            founded.order(&new.order()).await?;
            anyhow::Ok(new.token)
        };
        let host = |region: &RegionName, name, roles| Grant::Host {
            region: region.clone(),
            zone: self.zone.clone(),
            name,
            roles,
        };
        let roles: BTreeSet<Role> = self.roles.iter().copied().collect();
        let mut tokens = Vec::new();
        for (at, region) in
            self.regions.iter().cycle().enumerate().take(self.regions.len().max(VOTERS)).skip(1)
        {
            let roles: BTreeSet<Role> =
                roles.iter().copied().filter(|role| at < VOTERS || *role != Role::ControlPlane).collect();
            if !roles.is_empty() {
                tokens.push((region.clone(), invite(host(region, None, roles)).await?));
            }
        }
        let name = self.operator.clone().unwrap_or_else(login::user_name);
        let admin = login::redeem(
            &voter.address,
            invite(Grant::Operator { name, level: Level::Admin, until_unix_ms: None }).await?,
            None,
        )
        .await?;
        // Last, because it revokes the certificate with which the voter runs now.
        let joiner = Joiner {
            voter: &voter.address,
            token: invite(host(&voter.region, Some(voter.name.clone()), roles)).await?,
            claim: token::random_secret()?,
            own: &OwnOptions { name: None, address: Some(address.to_owned()) },
            present: vec![Role::ControlPlane],
            voter_data: Some((cluster.to_owned(), FIRST_ID)),
        };
        let setup = joiner.apply(token::look(joiner.voter, &joiner.token, joiner.claim).await?).await?;
        Ok(Founded { setup, admin, tokens, key })
    }

    /// What a first request needs. Every host with an agent has the model's files.
    fn demo(&self, key: &ApiKey) -> anyhow::Result<[Resource; 5]> {
        let (tenant, model): (TenantName, ModelName) = (DEMO.parse()?, built_in::NAME.parse()?);
        let (version, dir) =
            (built_in::version(), built_in::dir(&self.layout.state().join(built_in::MODELS)));
        let placements = self.regions.iter().map(|region| Placement::per_node(region.clone(), 1)).collect();
        Ok([
            Resource::Tenant(Tenant::named(tenant.clone())),
            Resource::Key(Key {
                id: key.id(),
                tenant,
                hash: key.hash(),
                expires_unix_ms: None,
                models: Rare::default(),
                limits: Rare::default(),
            }),
            Resource::Model(Model::named(model.clone())),
            Resource::Version(Box::new(Version::new(
                version,
                model.clone(),
                format!("file://{}", dir.display()),
            ))),
            Resource::Deployment(Box::new(Deployment::new(model, version, placements))),
        ])
    }

    fn next_steps(&self, address: &str, tokens: &[(RegionName, Token)], key: Option<&ApiKey>) -> String {
        let mut text = "\nWith two more hosts, the cluster survives the loss of one. Install the package on each, then:\n".to_owned();
        let width = tokens.iter().map(|(region, _)| region.as_str().len()).max().unwrap_or(0);
        for (region, token) in tokens {
            text +=
                &format!("  in {:width$}  sudo rhumb join {address} {}\n", region.as_str(), token.reveal());
        }
        let until = moment::shown(moment::from_now(TOKENS_LAST));
        text += &format!("Each works once, until {until}. `rhumb invite` issues more.\n");
        if let Some((key, edge)) = key.zip(HostPort::of(address, port(Role::Edge))) {
            text += &format!(
                "\nA first request, with a key of the tenant `{DEMO}` that is not shown again:\n  \
                 curl --cacert {} https://{edge}/v1/chat/completions -H 'authorization: Bearer {}' \\\n    \
                 -H 'content-type: application/json' \\\n    \
                 -d '{{\"model\": \"{}\", \"messages\": [{{\"role\": \"user\", \"content\": \"What is Rhumb?\"}}]}}'\n",
                self.layout.clients_authority().display(),
                key.reveal(),
                built_in::NAME,
            );
        }
        text
    }
}

/// The operator's own CA, such as a company's intermediate CA.
pub fn external(dir: &Path) -> anyhow::Result<Authority> {
    let loaded = Authority::load(dir)
        .and_then(|it| Authority::from_pem(it.certificate(), &it.key(), OffsetDateTime::now_utc()));
    loaded.with_context(|| format!("cannot use the CA in {}", dir.display()))
}

/// The address of the default route. To connect a UDP socket only looks the route up, and sends nothing.
fn own_address() -> anyhow::Result<String> {
    let from = |(any, far)| {
        UdpSocket::bind((any, 0))
            .and_then(|socket| socket.connect((far, 9)).and_then(|()| socket.local_addr()))
            .ok()
    };
    let found = [("0.0.0.0", "192.0.2.1"), ("::", "2001:db8::1")].into_iter().find_map(from);
    found
        .map(|address| address.ip().to_string())
        .context("this host has no default route; give its address with --address")
}

const FIRST_ID: u64 = 1;
const VOTERS: usize = 3;
/// The operator that the audit log names for what this command does.
const FOUNDER: &str = "init";
const DEMO: &str = "demo";
/// Time to set up the other hosts.
const TOKENS_LAST: Duration = Duration::from_secs(3_600);
