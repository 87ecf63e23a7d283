//! `rhumb host check`: finds everything that would keep a role from working, without starting it: in its file, in its
//! [`certificates`], and on its [`host`].

mod certificates;
mod host;

use crate::host::layout::Configured;
use crate::host::units;
use identity::Role;
use std::path::Path;
use terminal::failure;
use time::OffsetDateTime;

/// What is wrong with a configuration file and all that it refers to.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub problems: Vec<String>,
    /// What will be a problem soon.
    pub warnings: Vec<String>,
}

impl Findings {
    fn from_problems(problems: Vec<String>) -> Self {
        Self { problems, warnings: Vec::new() }
    }
}

pub fn role(path: &Path, role: Role) -> Findings {
    match role {
        Role::ControlPlane => control_plane(path),
        Role::Edge => edge(path),
        Role::Dns => name_server(path),
        Role::RegionAgent | Role::Operator => region_agent(path),
    }
}

/// Fails unless the role runs and is ready. An agent without anything to run counts as ready.
pub async fn ready(path: &Path, role: Role) -> anyhow::Result<()> {
    match units::waits_for(Configured::read(path, role)?.admin).await.filter(|why| !units::is_idle(why)) {
        Some(why) => anyhow::bail!("the {role} is not ready: {why}"),
        None => Ok(()),
    }
}

fn edge(path: &Path) -> Findings {
    let mut findings = Findings::from_problems(prepare_edge(path).err().unwrap_or_default());
    // Only a valid file says where the certificates are.
    if let Ok(config) = configuration::read::<edge::File, edge::Config>(path, "edge") {
        let now = OffsetDateTime::now_utc();
        findings.check_identity(&config.identity, now);
        findings.check_edge_name(&config.identity, &config.name);
        if let Some(tls) = &config.tls {
            findings.check_public(&tls.certificate, now);
        }
        let ports = [("listen", config.listen), ("tls.listen", config.tls.map(|tls| tls.listen))];
        findings.check_ports(
            "rhumb_edge_",
            config.admin,
            ports.into_iter().filter_map(|(field, at)| Some((field, at?))),
        );
        findings.check_writable([
            ("identity", &config.identity),
            ("data", &config.data),
            ("usage.dir", &config.usage_dir),
        ]);
    }
    findings
}

/// Reads everything that an edge needs before it opens a socket, or returns all problems.
pub fn prepare_edge(path: &Path) -> Result<edge::Prepared, Vec<String>> {
    let config: edge::Config =
        configuration::read::<edge::File, _>(path, "edge").map_err(|error| vec![sentence(error)])?;
    edge::prepare(config).map_err(|problems| problems.into_iter().map(sentence).collect())
}

fn control_plane(path: &Path) -> Findings {
    let mut findings = Findings::from_problems(prepare_control_plane(path).err().unwrap_or_default());
    let config = configuration::read::<control_plane::File, control_plane::Config>(path, "control-plane");
    if let Ok(config) = config {
        let now = OffsetDateTime::now_utc();
        findings.check_identity(&config.identity, now);
        if let Some(authority) = &config.authority {
            findings.check_authority(authority, &config.identity, now);
        }
        findings.check_ports("rhumb_control_plane_", config.admin, [("listen", config.listen)]);
        findings.check_writable([("identity", &config.identity), ("data", &config.data)]);
        findings.check_voter_data(&config);
    }
    findings
}

/// Reads everything that a voter needs before it opens a socket, or returns all problems.
pub fn prepare_control_plane(path: &Path) -> Result<control_plane::Prepared, Vec<String>> {
    let config: control_plane::Config = configuration::read::<control_plane::File, _>(path, "control-plane")
        .map_err(|error| vec![sentence(error)])?;
    control_plane::prepare(config).map_err(|problems| problems.into_iter().map(sentence).collect())
}

/// Which engines an agent runs is not in its file.
fn region_agent(path: &Path) -> Findings {
    let config: region_agent::Config =
        match configuration::read::<region_agent::File, _>(path, "region-agent") {
            Ok(config) => config,
            Err(error) => return Findings::from_problems(vec![sentence(error)]),
        };
    let problem = region_agent::load_identity(&config).err().map(sentence);
    let mut findings = Findings::from_problems(problem.into_iter().collect());
    findings.check_identity(&config.identity, OffsetDateTime::now_utc());
    findings.check_ports("rhumb_agent_", config.admin, [("ingress", config.ingress)]);
    findings.check_writable([("identity", &config.identity), ("data", &config.data), ("logs", &config.logs)]);
    if config.program.is_absolute()
        && nix::unistd::access(&config.program, nix::unistd::AccessFlags::X_OK).is_err()
    {
        findings.problems.push(format!("program: cannot run {}", config.program.display()));
    }
    findings
}

fn name_server(path: &Path) -> Findings {
    let config: dns::Config = match configuration::read::<dns::File, _>(path, "dns") {
        Ok(config) => config,
        Err(error) => return Findings::from_problems(vec![sentence(error)]),
    };
    let file = config.file().clone();
    let mut findings = Findings::from_problems(Vec::from_iter(dns::prepare(config).err().map(sentence)));
    findings.check_identity(&file.identity, OffsetDateTime::now_utc());
    findings.check_ports("rhumb_dns_", file.admin, file.listen.iter().map(|address| ("listen", *address)));
    findings.check_writable([("identity", &file.identity), ("data", &file.data)]);
    // It starts without the file, and keeps the map that it has.
    findings.warnings.extend(file.geo_database.and_then(|path| dns::read_map(&path).err()).map(sentence));
    findings
}

fn sentence(error: impl Into<anyhow::Error>) -> String {
    failure::chain(&error.into()).join(": ")
}
