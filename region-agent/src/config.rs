//! The settings of a region agent: `File` is what an operator writes, `Config` is what can be run.

use client::VoterAddress;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use types::{DialMap, Engine, EngineRelease, NodeKey, NodeName, ProgramName, RegionName, ZoneName};

pub use configuration::region_agent::File;

#[derive(Debug, Clone)]
pub struct Config {
    pub region: RegionName,
    pub zone: ZoneName,
    pub node: NodeName,
    pub ingress: SocketAddr,
    pub admin: SocketAddr,
    pub identity: PathBuf,
    pub logs: PathBuf,
    pub data: PathBuf,
    pub control_plane: Vec<VoterAddress>,
    pub dial_map: DialMap,
    pub engines_first: SocketAddr,
    /// How many engines can run, one on each port from `engines_first` on.
    pub engine_ports: u16,
    pub queue_max: usize,
    pub drain: Duration,
    pub handover: Option<PathBuf>,
    pub program: PathBuf,
    /// Program and first arguments, by `KIND` or `KIND@RELEASE`.
    pub commands: BTreeMap<String, Vec<String>>,
    /// The same for jobs.
    pub programs: BTreeMap<ProgramName, Vec<String>>,
    pub job_idle: Duration,
    pub job_upload_bytes_per_second: u64,
    pub weights: PathBuf,
    pub weights_bytes: Option<u64>,
    pub dcgm_names: bool,
    pub labels: BTreeMap<String, String>,
}

impl Config {
    pub fn node_key(&self) -> NodeKey {
        NodeKey { region: self.region.clone(), node: self.node.clone() }
    }
}

/// Everything that is wrong with a configuration, so that an operator can fix it at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    pub problems: Vec<Problem>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct Problem {
    pub field: String,
    pub reason: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid settings")?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl std::error::Error for ConfigError {}

impl TryFrom<File> for Config {
    type Error = ConfigError;

    fn try_from(file: File) -> Result<Self, ConfigError> {
        let mut check = Check::default();
        check.range("queue_max", file.queue_max as u64, 1, QUEUE_MAX);
        check.range("drain_seconds", file.drain_seconds, 0, DRAIN_SECONDS_MAX);
        let program = check.program(file.program);
        file.commands.iter().for_each(|(entry, command)| check.command(entry, command));
        for (name, _) in file.programs.iter().filter(|(_, command)| command.is_empty()) {
            check.problem(format!("programs.{name}"), "must name a program");
        }
        let job_idle_seconds = file.job_idle_seconds.unwrap_or(60);
        check.range("job_idle_seconds", job_idle_seconds, 1, 24 * 3600);
        let job_upload_mib = file.job_upload_mib_per_second.unwrap_or(100);
        check.range("job_upload_mib_per_second", job_upload_mib, 1, 100_000);
        if let Some(gib) = file.weights_gib {
            check.range("weights_gib", gib, 1, WEIGHTS_GIB_MAX);
        }
        if file.labels.iter().map(|(name, value)| name.len() + value.len() + 1).sum::<usize>()
            > LABEL_BYTES_MAX
        {
            check.problem("labels", format!("must have at most {LABEL_BYTES_MAX} bytes in all"));
        }
        for problem in file.handover.iter().flat_map(|path| daemon::handover::problems_of(path)) {
            check.problem("handover", problem);
        }
        check.engines(file.engines_listen);
        check.listeners(file.ingress, file.admin, file.engines_listen);
        check.voters(&file.control_plane);
        match program {
            Some(program) if check.problems.is_empty() => Ok(Self {
                region: file.region,
                zone: file.zone,
                node: file.node,
                ingress: file.ingress,
                admin: file.admin,
                identity: file.identity,
                logs: file.logs,
                weights: file.weights.unwrap_or_else(|| file.data.join("weights")),
                weights_bytes: file.weights_gib.map(|gib| gib << 30),
                data: file.data,
                control_plane: file.control_plane,
                dial_map: file.dial_map,
                engines_first: file.engines_listen,
                engine_ports: ports_from(file.engines_listen),
                queue_max: file.queue_max,
                drain: Duration::from_secs(file.drain_seconds),
                handover: file.handover,
                program,
                commands: file.commands,
                programs: file.programs,
                job_idle: Duration::from_secs(job_idle_seconds),
                job_upload_bytes_per_second: job_upload_mib << 20,
                dcgm_names: file.dcgm_names,
                labels: file.labels,
            }),
            _ => Err(ConfigError { problems: check.problems }),
        }
    }
}

#[derive(Default)]
struct Check {
    problems: Vec<Problem>,
}

impl Check {
    fn problem(&mut self, field: impl Into<String>, reason: impl fmt::Display) {
        self.problems.push(Problem { field: field.into(), reason: reason.to_string() });
    }

    fn range(&mut self, field: &str, value: u64, min: u64, max: u64) {
        if !(min..=max).contains(&value) {
            self.problem(field, format!("must be from {min} to {max}, not {value}"));
        }
    }

    fn program(&mut self, program: Option<PathBuf>) -> Option<PathBuf> {
        match program.map_or_else(std::env::current_exe, Ok) {
            Ok(program) => Some(program),
            Err(error) => {
                self.problem(
                    "program",
                    format!("must be set, because the path of this binary is unknown: {error}"),
                );
                None
            }
        }
    }

    fn command(&mut self, entry: &str, command: &[String]) {
        let (kind, release) = entry.split_once('@').map_or((entry, None), |(kind, it)| (kind, Some(it)));
        if kind.parse::<Engine>().is_err() || release.is_some_and(|it| it.parse::<EngineRelease>().is_err()) {
            self.problem(
                format!("commands.{entry}"),
                "must be vllm, sglang or llama.cpp, or one of them with @RELEASE",
            );
        } else if command.is_empty() {
            self.problem(format!("commands.{entry}"), "must name a program");
        }
    }

    fn engines(&mut self, first: SocketAddr) {
        if !first.ip().is_loopback() {
            self.problem(
                ENGINES_LISTEN,
                "must be a loopback address, because engines do not authenticate requests",
            );
        }
        if first.port() == 0 {
            self.problem(ENGINES_LISTEN, "must have a port; other engines use the ports after it");
        }
    }

    fn voters(&mut self, voters: &[VoterAddress]) {
        if !(1..=VOTERS_MAX).contains(&voters.len()) {
            self.problem(
                "control_plane",
                format!("must list from 1 to {VOTERS_MAX} voters, not {}", voters.len()),
            );
        }
        for (at, voter) in voters.iter().enumerate() {
            if voters[..at].iter().any(|other| other.address == voter.address) {
                self.problem(format!("control_plane[{at}].address"), "is listed twice");
            }
        }
    }

    /// Each listener needs its own address.
    fn listeners(&mut self, ingress: SocketAddr, admin: SocketAddr, engines: SocketAddr) {
        // Port 0 means any free port.
        if admin == ingress && admin.port() != 0 {
            self.problem("admin", "must differ from ingress");
        }
        if engines.port() == 0 {
            return;
        }
        let ports = engines.port()..=engines.port() + (ports_from(engines) - 1);
        for (field, address) in [("ingress", ingress), ("admin", admin)] {
            if address.ip() == engines.ip() && ports.contains(&address.port()) {
                let (first, last) = (ports.start(), ports.end());
                self.problem(
                    field,
                    format!("must not use a port from {first} to {last}, which are for engines"),
                );
            }
        }
    }
}

fn ports_from(first: SocketAddr) -> u16 {
    ENGINE_PORTS_MAX.min((u16::MAX - first.port()).saturating_add(1))
}

/// In a longer queue, the last requests would wait longer than any deadline.
const QUEUE_MAX: u64 = 65_536;
const DRAIN_SECONDS_MAX: u64 = 24 * 3600;
/// A petabyte.
const WEIGHTS_GIB_MAX: u64 = 1_000_000;
/// They are in each report.
const LABEL_BYTES_MAX: usize = 4_096;
/// More than any host has accelerators.
const ENGINE_PORTS_MAX: u16 = 256;
/// More than a control plane has voters and learners near one node.
const VOTERS_MAX: usize = 16;
const ENGINES_LISTEN: &str = "engines_listen";

#[cfg(test)]
mod tests {
    use super::*;

    const WRITTEN: &str = "region = 'us-east'\nzone = 'a'\nnode = 'n1'\ningress = '127.0.1.1:7443'\n\
        admin = '127.0.1.1:9102'\nidentity = '/i'\nlogs = '/l'\ndata = '/d'\nengines_listen = '127.0.1.1:7500'\n\
        [[control_plane]]\naddress = '127.0.1.1:7001'\nserver_name = 'c1.control-plane.us-east.rhumb.internal'\n";

    fn config(toml: &str) -> Result<Config, ConfigError> {
        toml::from_str::<File>(toml).unwrap().try_into()
    }

    fn fields(toml: &str) -> Vec<String> {
        config(toml).unwrap_err().problems.into_iter().map(|problem| problem.field).collect()
    }

    #[test]
    fn missing_settings_get_their_defaults() {
        let config = config(WRITTEN).unwrap();
        assert_eq!((config.queue_max, config.drain), (384, Duration::from_secs(30)));
        assert_eq!(config.program, std::env::current_exe().unwrap());
        assert_eq!((config.engines_first.port(), config.engine_ports), (7500, 256));
        assert_eq!(config.control_plane[0].address.port(), 7001);
        assert_eq!(config.node_key().to_string(), "us-east/n1");
    }

    #[test]
    fn a_file_is_written_and_read_back() {
        let file: File = toml::from_str(WRITTEN).unwrap();
        assert_eq!(toml::from_str::<File>(&toml::to_string(&file).unwrap()).unwrap(), file);
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let toml = WRITTEN
            .replace("127.0.1.1:7500", "10.0.0.1:0")
            .replace("logs = '/l'", "logs = '/l'\nqueue_max = 0");
        let toml = &toml[..toml.find("[[").unwrap()];
        let toml = format!("{toml}control_plane = []\n");
        assert_eq!(fields(&toml), ["queue_max", "engines_listen", "engines_listen", "control_plane"]);
        let text = config(&toml).unwrap_err().to_string();
        assert_eq!(text.lines().count(), 5, "{text}");
    }

    #[test]
    fn invalid_names_and_addresses_are_shown_with_their_line() {
        for (good, bad, reason) in
            [("us-east'\nzone", "US'\nzone", "line 1"), ("127.0.1.1:7443", "x", "invalid socket address")]
        {
            let error = toml::from_str::<File>(&WRITTEN.replacen(good, bad, 1)).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn commands_are_for_engines_and_their_releases() {
        let commands =
            "[commands]\nvllm = ['a']\n'vllm@0.12' = ['b']\n'vllm@' = ['c']\n'vlm@1' = ['d']\nsglang = []";
        assert_eq!(
            fields(&format!("{WRITTEN}{commands}")),
            ["commands.sglang", "commands.vllm@", "commands.vlm@1"]
        );
    }

    #[test]
    fn no_two_listeners_share_an_address() {
        assert_eq!(fields(&WRITTEN.replace("7443", "9102")), ["admin"]);
        assert_eq!(fields(&WRITTEN.replace("9102", "7500")), ["admin"]);
        assert_eq!(fields(&WRITTEN.replace("7443", "7755")), ["ingress"]);
        assert!(config(&WRITTEN.replace("7443", "7756")).is_ok());
        assert!(config(&WRITTEN.replace("127.0.1.1:7443", "127.0.1.2:7500")).is_ok());
    }

    #[test]
    fn engines_have_256_ports_or_as_many_as_are_left() {
        let ports = |first: &str| config(&WRITTEN.replace("7500", first)).unwrap().engine_ports;
        assert_eq!([ports("65535"), ports("65281"), ports("65280"), ports("1")], [1, 255, 256, 256]);
    }

    #[test]
    fn voters_are_bounded_and_differ() {
        let voter =
            |port: usize| format!("[[control_plane]]\naddress = '127.0.2.1:{port}'\nserver_name = 'x'\n");
        let with = |count: usize| [WRITTEN.to_owned(), (1..=count).map(voter).collect()].concat();
        assert!(config(&with(15)).is_ok());
        assert_eq!(fields(&with(16)), ["control_plane"]);
        let twice = [with(1), voter(1)].concat();
        assert_eq!(fields(&twice), ["control_plane[2].address"]);
    }

    #[test]
    fn unknown_fields_are_refused() {
        let error = toml::from_str::<File>(&format!("queue = 3\n{WRITTEN}")).unwrap_err();
        assert!(error.to_string().contains("queue"), "{error}");
    }
}
