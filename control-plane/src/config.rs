//! Configuration of a voter: [`File`] as written by the operator, [`Config`] after all checks.

use crate::backup::BackupPlan;
use client::VoterAddress;
use configuration::console::ConsoleFile;
use identity::Authority;
use outbound::Destination;
use raft::VoterConfig;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use time::Duration;
use types::{DialMap, HostPort, NodeName, RegionName};

pub use configuration::control_plane::{ApiFile, BackupFile, File, VoterEntry};

#[derive(Debug, Clone)]
pub struct Config {
    pub region: RegionName,
    pub name: NodeName,
    pub id: u64,
    pub listen: SocketAddr,
    pub admin: SocketAddr,
    pub identity: PathBuf,
    /// Created once by [`raft::create`].
    pub data: PathBuf,
    pub authority: Option<PathBuf>,
    pub certificate_life: Duration,
    pub snapshot_every: u64,
    pub voters: Vec<VoterConfig>,
    pub dial_map: DialMap,
    pub backup: Option<BackupPlan>,
    pub keda: Option<SocketAddr>,
    pub api: Option<ApiFile>,
    pub console: ConsoleFile,
}

/// Every problem in a file, one per line.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct BadConfig(pub Vec<String>);

impl TryFrom<File> for Config {
    type Error = BadConfig;

    fn try_from(file: File) -> Result<Self, BadConfig> {
        let mut problems = Vec::new();
        if file.listen == file.admin {
            problems.push("listen and admin: must be different addresses".to_owned());
        }
        range(&mut problems, "certificate_life_seconds", file.certificate_life_seconds, LIFE_SECONDS);
        range(&mut problems, "snapshot_every", file.snapshot_every, SNAPSHOT_EVERY);
        voters(&mut problems, &file);
        api(&mut problems, &file);
        problems.extend(file.console.iter().flat_map(ConsoleFile::problems));
        if file.console.is_some() && (file.api.is_none() || file.authority.is_none()) {
            problems.push(
                "console: needs `api`, which serves it, and `authority`, which signs its sessions".to_owned(),
            );
        }
        let mut paths = vec![("identity", file.identity.clone()), ("data", file.data.clone())];
        if let Some(dir) = &file.authority {
            let files = [("authority", dir.join("ca.pem")), ("authority", dir.join("ca-key.pem"))];
            // Without a key, this voter copies both files from another one.
            let is_copied = dir.is_dir() && !Authority::is_in(dir);
            paths.extend(files.into_iter().filter(|_| !is_copied));
        }
        for (field, path) in &paths {
            readable(&mut problems, field, path);
        }
        let has_authority = file.authority.is_some();
        let backup = file.backup.and_then(|backup| backup_plan(backup, has_authority, &mut problems));
        if !problems.is_empty() {
            return Err(BadConfig(problems));
        }
        // The range check above makes this fit.
        let life_seconds = i64::try_from(file.certificate_life_seconds).unwrap_or(i64::MAX);
        let voters = file.voters.into_iter().map(|entry| VoterConfig {
            id: entry.id,
            region: entry.region,
            address: entry.address,
            server_name: entry.server_name,
        });
        Ok(Self {
            region: file.region,
            name: file.name,
            id: file.id,
            listen: file.listen,
            admin: file.admin,
            identity: file.identity,
            data: file.data,
            authority: file.authority,
            certificate_life: Duration::seconds(life_seconds),
            snapshot_every: file.snapshot_every,
            voters: voters.collect(),
            dial_map: file.dial_map,
            backup,
            keda: file.keda_listen,
            api: file.api,
            console: file.console.unwrap_or_default(),
        })
    }
}

pub(crate) fn address(voter: &VoterConfig) -> VoterAddress {
    VoterAddress { address: voter.address.clone(), server_name: voter.server_name.clone() }
}

fn voters(problems: &mut Vec<String>, file: &File) {
    match file.voters.len() {
        1 | 3 | 5 => {}
        0 => problems.push("members: must list all voters, including this one".to_owned()),
        // These are only asked for the others.
        _ if raft::is_joining(&file.data) => {}
        even if even % 2 == 0 => problems.push(format!(
            "members: {even} voters tolerate no more failures than {}; list 1, 3 or 5",
            even - 1
        )),
        many => problems.push(format!("members: {many} voters make every write slow; list 1, 3 or 5")),
    }
    let (mut ids, mut addresses, mut names) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (at, entry) in file.voters.iter().enumerate() {
        if entry.id == 0 {
            problems.push(format!("members[{at}].id: must be at least 1"));
        } else if !ids.insert(entry.id) {
            problems.push(format!("members[{at}].id: {} is listed twice", entry.id));
        }
        if !entry.address.is_dialable() {
            problems.push(format!("members[{at}].address: {} must name a host and a port", entry.address));
        } else if !addresses.insert(&entry.address) {
            problems.push(format!("members[{at}].address: {} is listed twice", entry.address));
        }
        if entry.server_name.is_empty() {
            problems.push(format!("members[{at}].server_name: must not be empty"));
        } else if !names.insert(&entry.server_name) {
            problems.push(format!("members[{at}].server_name: {} is listed twice", entry.server_name));
        }
    }
    let Some(own) = file.voters.iter().find(|entry| entry.id == file.id) else {
        problems.push(format!("id: {} is not in `members`", file.id));
        return;
    };
    if own.region != file.region {
        problems.push(format!("region: is {}, but {} in `members`", file.region, own.region));
    }
    let is_same_host = match &own.address {
        HostPort::Address(address) => file.listen.ip().is_unspecified() || file.listen.ip() == address.ip(),
        HostPort::Name { .. } => true,
    };
    if !is_same_host || file.listen.port() != own.address.port() {
        problems.push(format!("listen: is {}, but {} in `members`", file.listen, own.address));
    }
}

fn api(problems: &mut Vec<String>, file: &File) {
    let Some(api) = &file.api else { return };
    if api.listen.port() == 0 || [file.listen, file.admin].contains(&api.listen) {
        problems.push("api.listen: needs a port of its own, such as 7000".to_owned());
    }
    if api.certificate.is_some() != api.key.is_some() {
        problems.push("api.certificate and api.key: must be set together".to_owned());
    }
    if !api.names.is_empty() && (api.certificate.is_some() || file.authority.is_none()) {
        problems.push("api.names: only applies with `authority`, and without `api.certificate`".to_owned());
    }
    for name in api.names.iter().filter(|name| HostPort::from_parts(name, ApiFile::PORT).is_none()) {
        problems.push(format!("api.names: {name:?} is neither a host name nor an IP address"));
    }
}

fn backup_plan(file: BackupFile, has_authority: bool, problems: &mut Vec<String>) -> Option<BackupPlan> {
    let before = problems.len();
    if !has_authority {
        problems.push("backup: needs `authority`, because a backup contains the CA".to_owned());
    }
    let to =
        file.to.parse::<Destination>().map_err(|error| problems.push(format!("backup.to: {error}"))).ok();
    let every = period(&file.every);
    if every.is_none() {
        problems.push("backup.every: must be from 10m to 30d, such as 6h".to_owned());
    }
    if !(1..=BACKUPS_MAX).contains(&file.keep) {
        problems.push(format!("backup.keep: must be from 1 to {BACKUPS_MAX}"));
    }
    #[cfg(feature = "backup")]
    if let Err(error) = crate::backup::seal::Seal::for_keys(&file.recipients) {
        problems.push(format!("backup.recipients: {error}"));
    }
    let (to, every) = to.zip(every).filter(|_| problems.len() == before)?;
    Some(BackupPlan { to, every, keep: file.keep, recipients: file.recipients })
}

fn period(text: &str) -> Option<std::time::Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let seconds = match unit {
        "m" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return None,
    };
    let seconds = number.parse::<u64>().ok()?.checked_mul(seconds)?;
    (PERIOD_SECONDS.0..=PERIOD_SECONDS.1).contains(&seconds).then(|| std::time::Duration::from_secs(seconds))
}

fn range(problems: &mut Vec<String>, field: &str, value: u64, (least, most): (u64, u64)) {
    if !(least..=most).contains(&value) {
        problems.push(format!("{field}: must be from {least} to {most}"));
    }
}

fn readable(problems: &mut Vec<String>, field: &str, path: &Path) {
    if let Err(error) = path.metadata() {
        problems.push(format!("{field}: {}: {error}", path.display()));
    }
}

/// Below this, backups never end; above, too much is lost.
const PERIOD_SECONDS: (u64, u64) = (600, 30 * 86_400);
const BACKUPS_MAX: usize = 10_000;
/// Below this, a certificate expires during its renewal; above, a stolen one is useful for too long.
const LIFE_SECONDS: (u64, u64) = (10, 30 * 24 * 3600);
/// Below this, a voter only takes snapshots; above, a start replays the log for minutes.
const SNAPSHOT_EVERY: (u64, u64) = (10, 10_000_000);

#[cfg(test)]
mod tests {
    use super::*;

    fn file(voters: &str) -> File {
        let text = format!(
            r#"
            region = "us-east"
            name = "cp1"
            id = 1
            listen = "127.0.0.1:7001"
            admin = "127.0.0.1:7001"
            identity = "/nowhere/identity"
            data = "/nowhere/data"
            authority = "/nowhere/authority"
            certificate_life_seconds = 0
            snapshot_every = 0
            {voters}
            "#
        );
        toml::from_str(&text).unwrap()
    }

    fn fields(file: File) -> Vec<String> {
        let BadConfig(problems) = Config::try_from(file).unwrap_err();
        problems.iter().map(|line| line.split(':').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let voters = r#"
            members = [
                { id = 0, region = "us-east", address = "127.0.0.2:7001", server_name = "a" },
                { id = 2, region = "us-east", address = "127.0.0.2:7001", server_name = "a" },
                { id = 2, region = "us-east", address = "127.0.0.3:0", server_name = "" },
                { id = 1, region = "eu-west", address = "127.0.0.1:7002", server_name = "b" },
            ]
        "#;
        assert_eq!(
            fields(file(voters)),
            [
                "listen and admin",
                "certificate_life_seconds",
                "snapshot_every",
                "members",
                "members[0].id",
                "members[1].address",
                "members[1].server_name",
                "members[2].id",
                "members[2].address",
                "members[2].server_name",
                "region",
                "listen",
                "identity",
                "data",
                "authority",
                "authority",
            ]
        );
        assert!(fields(file("members = []")).contains(&"id".to_owned()), "`id` is not in `members`");
    }

    #[test]
    fn backups_are_checked_too() {
        let problems = |backup: &str, has_authority| {
            let mut problems = Vec::new();
            let file: BackupFile = toml::from_str(backup).unwrap();
            let plan = backup_plan(file, has_authority, &mut problems);
            assert_eq!(plan.is_some(), problems.is_empty());
            problems.iter().map(|line| line.split(':').next().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let bad = "to = 'gs://x'\nevery = '5m'\nkeep = 0\nrecipients = []";
        let mut expected = vec!["backup", "backup.to", "backup.every", "backup.keep"];
        expected.extend(cfg!(feature = "backup").then_some("backup.recipients"));
        assert_eq!(problems(bad, false), expected);
        // The key of an example in the documentation of age.
        let key = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
        assert_eq!(
            problems(&format!("to = 's3://backups'\nrecipients = ['{key}']"), true),
            Vec::<String>::new()
        );
        let periods = ["10m", "6h", "30d", "9m", "31d", "6", "h", "", "6é", "-6h"];
        let valid = [true, true, true, false, false, false, false, false, false, false];
        assert_eq!(periods.map(|text| period(text).is_some()), valid);
    }

    #[test]
    fn an_unknown_field_is_refused() {
        assert!(toml::from_str::<File>("region = \"us-east\"\nlistne = \"127.0.0.1:1\"").is_err());
    }
}
