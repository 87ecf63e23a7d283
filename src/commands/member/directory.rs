//! Writes the directory from which a new member of the control plane starts: configuration, identity, and an empty data
//! directory with its id.

use anyhow::{Context, bail};
use client::operator::members::Issued;
use configuration::annotated;
use configuration::control_plane::{file_in, settings};
use configuration::voter::Voter;
use disk::{Readers, write_atomically};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

/// A new member.
pub struct NewMember {
    pub cluster: String,
    pub id: u64,
    pub voter: Voter,
    /// The voters that it asks for the others, with their ids.
    pub others: Vec<(u64, Voter)>,
    pub issued: Issued,
}

/// A complete directory under a temporary name. It is deleted unless it is kept.
#[must_use = "the folder is deleted unless it is kept"]
pub struct Directory {
    unfinished: PathBuf,
    path: PathBuf,
}

impl Directory {
    /// Fails before anything is written if `path` exists.
    pub fn check(path: &Path) -> anyhow::Result<()> {
        if path.exists() {
            bail!("{} exists already; name another directory with --out", path.display());
        }
        Ok(())
    }

    pub fn write(path: &Path, member: NewMember) -> anyhow::Result<Self> {
        let mut unfinished = OsString::from(path.as_os_str());
        unfinished.push(".unfinished");
        let directory = Self { unfinished: unfinished.into(), path: path.to_owned() };
        let at = &directory.unfinished;
        let failed = || format!("cannot write {}", at.display());
        // An interrupted command may have left it.
        let _ = fs::remove_dir_all(at);
        fs::create_dir_all(at.join(AUTHORITY)).with_context(failed)?;
        let NewMember { cluster, id, voter, others, issued } = member;
        issued.identity.create(&at.join(IDENTITY), &issued.authority).with_context(failed)?;
        control_plane::create_joining(&at.join(DATA), &cluster, id).with_context(failed)?;
        let config = configuration(id, voter, others)?;
        write_atomically(&at.join(CONFIGURATION), config, Readers::Everybody).with_context(failed)?;
        Ok(directory)
    }

    pub fn keep(self) -> anyhow::Result<()> {
        let failed = || format!("cannot rename {} to {}", self.unfinished.display(), self.path.display());
        fs::rename(&self.unfinished, &self.path).with_context(failed)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // After it was renamed, there is nothing to delete.
        let _ = fs::remove_dir_all(&self.unfinished);
    }
}

fn configuration(id: u64, voter: Voter, others: Vec<(u64, Voter)>) -> anyhow::Result<String> {
    let header = format!(
        "Written by `rhumb cluster voter` for control-plane {}/{}. Paths are relative to the directory in which `rhumb` is started.",
        voter.region, voter.name
    );
    let voters = others.into_iter().chain([(id, voter.clone())]).collect();
    let file = file_in(Path::new(""), id, &voter, voters);
    annotated::toml(&header, &file, &settings()).context("a configuration is plain data")
}

pub const CONFIGURATION: &str = "control-plane.toml";
const IDENTITY: &str = "identity";
const DATA: &str = "data";
/// Empty: the member copies the authority from another voter.
const AUTHORITY: &str = "authority";

#[cfg(test)]
mod tests {
    use super::*;
    use identity::{Authority, CERTIFICATE_LIFE, Identity, Name, Renewal};
    use time::OffsetDateTime;

    /// An identity as a voter issues it.
    fn issued(dir: &Path, uri: &str) -> Issued {
        let now = OffsetDateTime::now_utc();
        let authority = Authority::create("c1", now).unwrap();
        let operator: Name = "spiffe://c1/us-east/operator/ops".parse().unwrap();
        authority.issue(&operator, dir, CERTIFICATE_LIFE, now).unwrap();
        let (operator, name) = (Identity::load(dir).unwrap(), uri.parse().unwrap());
        let renewal = Renewal::begin().unwrap();
        let certificate = authority.sign_request(&name, renewal.request(), CERTIFICATE_LIFE, now).unwrap();
        let identity =
            renewal.finish_for(&name, operator.trusted(), &certificate, OffsetDateTime::now_utc()).unwrap();
        Issued { identity, authority: authority.certificate().to_owned() }
    }

    #[test]
    fn voter_can_start_from_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let voter = |name: &str, address: &str| Voter {
            region: "us-east".parse().unwrap(),
            name: name.parse().unwrap(),
            address: address.parse().unwrap(),
        };
        let member = || NewMember {
            cluster: "c1".to_owned(),
            id: 57,
            voter: voter("c4", "c4.example.net:7001"),
            others: vec![(1, voter("c1", "10.0.0.4:7001"))],
            issued: issued(&dir.path().join("operator"), "spiffe://c1/us-east/control-plane/c4"),
        };
        let path = dir.path().join("us-east-c4");
        drop(Directory::write(&path, member()).unwrap());
        Directory::check(&path).unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 1, "only the operator's identity is left");

        Directory::write(&path, member()).unwrap().keep().unwrap();
        assert!(Directory::check(&path).unwrap_err().to_string().contains("--out"));
        let text = fs::read_to_string(path.join(CONFIGURATION)).unwrap();
        let file: control_plane::File = toml::from_str(&text).unwrap();
        // As it is read in the directory.
        let inside = |relative: &Path| path.join(relative);
        let file = control_plane::File {
            identity: inside(&file.identity),
            data: inside(&file.data),
            authority: file.authority.as_deref().map(inside),
            ..file
        };
        let config = control_plane::Config::try_from(file).unwrap();
        assert_eq!(config.voters.len(), 2);
        control_plane::prepare(config).unwrap_or_else(|problems| panic!("{problems:?}"));
    }
}
