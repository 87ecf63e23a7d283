//! Writes the files that roles read: configurations, certificates, and the first data of voters.
//!
//! Everything is written again at each start, because certificates expire and the binary may have changed. Only the
//! cluster's name, its CA, the API key and the roles' own data are kept.

use crate::layout::{Host, Instance, Layout, Role};
use crate::paths::{self, Paths};
use anyhow::Context;
use configuration::edge::{ExportFile, UsageFile};
use configuration::settings::Setting;
use configuration::voter::Voter;
use configuration::{Site, annotated, control_plane, dns, edge, region_agent};
use disk::{Readers, write_atomically};
use identity::Authority;
use identity::authority::{CERTIFICATE_LIFE, PUBLIC_LIFE};
use operator::{context, key};
use serde::Serialize;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use time::OffsetDateTime;
use types::{ApiKey, DialMap, HostPort};

/// What all roles of a sandbox share.
pub struct Written {
    pub cluster: String,
    /// The API key.
    pub key: ApiKey,
    /// The key was created just now.
    pub key_is_new: bool,
}

/// Writes everything. `is_new`: this is the first start here, so the voters' data must be created.
pub fn everything(
    layout: &Layout,
    paths: &Paths,
    program: &Path,
    certificate_life: Option<Duration>,
    is_new: bool,
) -> anyhow::Result<Written> {
    let now = OffsetDateTime::now_utc();
    let cluster = cluster_name(paths)?;
    let authority = Authority::open(&paths.authority(), &cluster, now)?;
    let key_is_new = !paths.api_key().exists();
    let key = api_key(paths)?;
    let life = life(certificate_life)?;

    for instance in layout.instances() {
        let host = layout.host(&instance.region).expect("instances come from the layout");
        authority.issue(&host.name(instance.role, &cluster), &paths.identity(&instance), life, now)?;
        let config = (paths, &instance);
        match instance.role {
            Role::ControlPlane => {
                let file = control_plane_file(&instance, &host, layout, paths, life);
                write_config(config, &file, &control_plane::settings())?;
                if is_new {
                    create_voter(&file.data, &cluster, file.id)?;
                }
            }
            Role::Edge => {
                let addresses = [host.edge_tls(), layout.anycast()[1]].map(|address| address.ip());
                let dir = paths.public_certificate(&instance);
                authority.issue_public(&PUBLIC_NAMES, &addresses, &dir, PUBLIC_LIFE, now)?;
                let file = edge_file(&instance, &host, layout, paths);
                write_config(config, &file, &edge::settings())?;
            }
            Role::Dns => write_config(config, &dns_file(&instance, &host, layout, paths), &dns::settings())?,
            Role::RegionAgent => {
                let file = agent_file(&instance, &host, layout, paths, program);
                write_config(config, &file, &region_agent::settings())?;
            }
        }
    }
    write_operator(layout, paths, &cluster, &authority, now)?;
    // Last: after this, other commands find the sandbox, and the next start knows that the voters have data.
    write_text(&paths.layout(), &serde_json::to_string(layout)?)?;
    Ok(Written { cluster, key, key_is_new })
}

/// A new certificate for a role that is restarted. If the old one expired in the meantime, the role could not renew it
/// itself.
pub fn identity(
    layout: &Layout,
    paths: &Paths,
    instance: &Instance,
    certificate_life: Option<Duration>,
) -> anyhow::Result<()> {
    let now = OffsetDateTime::now_utc();
    let cluster = cluster_name(paths)?;
    let authority = Authority::open(&paths.authority(), &cluster, now)?;
    let host = layout.host(&instance.region).context("the sandbox does not have this region")?;
    let name = host.name(instance.role, &cluster);
    Ok(authority.issue(&name, &paths.identity(instance), life(certificate_life)?, now)?)
}

/// The id that a voter starts with.
pub fn voter_id(paths: &Paths, instance: &Instance) -> anyhow::Result<u64> {
    Ok(voter_file(paths, instance)?.id)
}

/// Replaces the data of a dead voter by that of its first start.
pub fn empty_voter(paths: &Paths, instance: &Instance) -> anyhow::Result<()> {
    create_voter(&paths.role_data(instance), &cluster_name(paths)?, voter_id(paths, instance)?)
}

/// Turns a dead voter into a new member without data, as `rhumb cluster voter replace` would on a new host. The next
/// `rhumb up` does not know of it.
pub fn new_member(paths: &Paths, instance: &Instance, id: u64) -> anyhow::Result<()> {
    let mut file = control_plane::File { id, ..voter_file(paths, instance)? };
    for entry in &mut file.voters {
        let other = Instance { region: entry.region.clone(), ..*instance };
        entry.id = if other == *instance { id } else { voter_id(paths, &other)? };
    }
    write_config((paths, instance), &file, &control_plane::settings())?;
    std::fs::remove_dir_all(&file.data)?;
    Ok(raft::create_joining(&file.data, &cluster_name(paths)?, id)?)
}

fn voter_file(paths: &Paths, instance: &Instance) -> anyhow::Result<control_plane::File> {
    Ok(toml::from_str(&std::fs::read_to_string(paths.config(instance))?)?)
}

fn life(requested: Option<Duration>) -> anyhow::Result<time::Duration> {
    match requested {
        Some(life) => time::Duration::try_from(life).context("--certificate-life is too long"),
        None => Ok(CERTIFICATE_LIFE),
    }
}

/// The sandbox's API key; created if it does not exist.
pub fn api_key(paths: &Paths) -> anyhow::Result<ApiKey> {
    let path = paths.api_key();
    let text = kept(&path, || Ok(key::generate()?.reveal()))?;
    ApiKey::parse(&text).with_context(|| format!("{} is damaged; remove it to get a new key", path.display()))
}

fn cluster_name(paths: &Paths) -> anyhow::Result<String> {
    kept(&paths.cluster(), || {
        let random = getrandom::u32().context("cannot get random bytes from the operating system")?;
        Ok(format!("sandbox-{random:08x}"))
    })
}

/// The content of a file, which is created if it does not exist.
fn kept(path: &Path, make: impl FnOnce() -> anyhow::Result<String>) -> anyhow::Result<String> {
    match std::fs::read_to_string(path) {
        Ok(text) => return Ok(text.trim_end().to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
    let text = make()?;
    write_atomically(path, format!("{text}\n"), Readers::Owner)
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(text)
}

/// Data of a first start that was interrupted can be removed, since that voter has never voted.
fn create_voter(data: &Path, cluster: &str, id: u64) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(data) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot clear {}", data.display()));
        }
        _ => {}
    }
    raft::create(data, cluster, id)
        .with_context(|| format!("cannot create the data directory of voter {id}, {}", data.display()))
}

/// The identity and the context file for commands.
fn write_operator(
    layout: &Layout,
    paths: &Paths,
    cluster: &str,
    authority: &Authority,
    now: OffsetDateTime,
) -> anyhow::Result<()> {
    let first = layout.regions.names().first().expect("a sandbox has a region");
    let name = identity::Name {
        cluster: cluster.to_owned(),
        region: first.clone(),
        role: identity::Role::Operator,
        name: "sandbox".parse().expect("the name fits its pattern"),
    };
    authority.issue(&name, &paths.operator(), OPERATOR_LIFE, now)?;
    let control_plane = voters_from(layout, first).iter().map(Voter::listed).collect();
    let file = context::File { identity: paths::OPERATOR.into(), control_plane };
    let text = toml::to_string(&file).context("a context file is plain data")?;
    write_text(&paths.context(), &format!("# Written by `rhumb up` at each start.\n\n{text}"))
}

/// All voters, nearest first.
fn voters_from(layout: &Layout, region: &types::RegionName) -> Vec<Voter> {
    layout.voters_from(region).into_iter().map(|host| voter(layout, host)).collect()
}

fn voter(layout: &Layout, host: Host) -> Voter {
    let at = host.control_plane();
    // To Rhumb, `0x7f.0.1.1` is a name. The C library resolves it without a name server or an entry in /etc/hosts.
    let name =
        || HostPort::Name { host: at.ip().to_string().replacen("127", "0x7f", 1).into(), port: at.port() };
    let address = if layout.voters_by_name { name() } else { at.into() };
    Voter { name: host.process(Role::ControlPlane), address, region: host.region }
}

fn site(instance: &Instance, host: &Host, layout: &Layout, paths: &Paths) -> Site {
    Site {
        region: instance.region.clone(),
        admin: host.admin(instance.role),
        identity: paths.identity(instance),
        data: paths.role_data(instance),
        dial_map: layout.dial_map(&instance.region),
    }
}

fn control_plane_file(
    instance: &Instance,
    host: &Host,
    layout: &Layout,
    paths: &Paths,
    life: time::Duration,
) -> control_plane::File {
    let (site, name) = (site(instance, host, layout, paths), host.process(instance.role));
    let id = host.voter.expect("only voters have a control plane here");
    let voters = layout.hosts().filter_map(|host| Some((host.voter?, voter(layout, host)))).collect();
    control_plane::File {
        authority: Some(paths.authority()),
        certificate_life_seconds: life.whole_seconds().unsigned_abs(),
        ..control_plane::file(site, name, id, host.control_plane(), voters)
    }
}

fn edge_file(instance: &Instance, host: &Host, layout: &Layout, paths: &Paths) -> edge::File {
    let (site, voters) = (site(instance, host, layout, paths), voters_from(layout, &instance.region));
    let export = ExportFile { url: format!("file://{}", paths.raw_usage().display()) };
    edge::File {
        listen: Some(host.edge_plain()),
        tls: Some(edge::tls(host.edge_tls(), &paths.public_certificate(instance))),
        public_addresses: vec![host.edge_tls().ip()],
        // Only the emulated load balancer watches this edge, and it notices immediately.
        notice_seconds: 0,
        drain_seconds: DRAIN_SECONDS,
        proxy_v2_from: vec![layout.balancer().into()],
        other_edges: layout.hosts().filter(|other| other != host).map(|other| other.edge_admin()).collect(),
        shared_stores: Some(paths.stores()),
        // An edge rejects settings that it was built without.
        usage: UsageFile { export: cfg!(feature = "export").then_some(export), ..UsageFile::default() },
        ..edge::file(site, host.process(instance.role), &voters)
    }
}

/// It stands for the name servers of all regions, so no link lies between it and any of them.
fn dns_file(instance: &Instance, host: &Host, layout: &Layout, paths: &Paths) -> dns::File {
    let site = Site { dial_map: DialMap::default(), ..site(instance, host, layout, paths) };
    let (name, voters) = (host.process(instance.role), voters_from(layout, &instance.region));
    dns::File {
        public_addresses: vec![host.name_server().ip()],
        ..dns::file(site, name, vec![host.name_server()], &voters)
    }
}

fn agent_file(
    instance: &Instance,
    host: &Host,
    layout: &Layout,
    paths: &Paths,
    program: &Path,
) -> region_agent::File {
    let (site, voters) = (site(instance, host, layout, paths), voters_from(layout, &instance.region));
    let logs = paths.region_logs(&instance.region);
    region_agent::File {
        engines_listen: host.engines(),
        drain_seconds: DRAIN_SECONDS,
        program: Some(program.to_owned()),
        ..region_agent::file(site, host.zone(), host.node(), host.agent_ingress(), logs, &voters)
    }
}

fn write_config(
    (paths, instance): (&Paths, &Instance),
    file: &impl Serialize,
    settings: &[Setting],
) -> anyhow::Result<()> {
    let (path, overrides) = (paths.config(instance), paths.overrides(instance));
    let cannot = || format!("cannot write {} as TOML", path.display());
    let mut table = toml::Table::try_from(file).with_context(cannot)?;
    if overrides.exists() {
        let read =
            || anyhow::Ok(disk::files::read_text(&overrides, OVERRIDES_BYTES_MAX)?.parse::<toml::Table>()?);
        table.extend(read().with_context(|| format!("cannot read {}", overrides.display()))?);
    }
    write_text(&path, &annotated::toml(HEADER, &table, settings).with_context(cannot)?)
}

pub(crate) fn write_text(path: &Path, text: &str) -> anyhow::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    write_atomically(path, text, Readers::Everybody)
        .with_context(|| format!("cannot write {}", path.display()))
}

const HEADER: &str = "Written by `rhumb up` at each start; put your changes into override.toml.";
const OVERRIDES_BYTES_MAX: u64 = 1 << 20;
/// The names in the sandbox's own zone, and the usual name of this host.
const PUBLIC_NAMES: [&str; 3] = [crate::seed::DOMAIN, "*.api.rhumb.test", "localhost"];
/// Commands are too short-lived to renew a certificate, and each `up` issues a new one. The option for certificate
/// lifetime only affects roles.
const OPERATOR_LIFE: time::Duration = time::Duration::days(30);
/// Short, since a person waits for the stop; five seconds are enough for almost all responses of a small model.
const DRAIN_SECONDS: u64 = 5;
