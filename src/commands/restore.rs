//! `rhumb cluster restore`: makes the files of a new control plane from a backup, or from the data of a voter that survived.

mod former;
mod here;

use crate::commands::context;
use crate::host::layout::Layout;
use anyhow::{Context, bail};
use clap::Args;
use configuration::voter::{self, Voter, VoterOption};
use configuration::{annotated, control_plane as generated};
use control_plane::{AuthorityPem, Backup, BackupHead, NewVoter, Survivor, VoterConfig};
use identity::authority::CERTIFICATE_LIFE;
use identity::{Authority, Identity, Name, Role};
use operator::moment;
use serde::Serialize;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use terminal::failure::WrongUsage;
use terminal::options::Output;
use terminal::say;
use terminal::table::table;
use time::OffsetDateTime;
use types::UnixMs;
use types::intent::Position;

#[derive(Debug, Args)]
pub struct Restore {
    /// The backup: a file, or BUCKET/PREFIX/NAME in s3://, gs:// or az://
    #[arg(value_name = "FILE|URL", required_unless_present = "from_data", conflicts_with = "from_data")]
    backup: Option<String>,
    /// Restore from the data directory of a stopped voter instead, if the others are lost permanently
    #[arg(long, value_name = "DIR")]
    from_data: Option<PathBuf>,
    /// Directory for the files of the new voters; must be empty or not exist
    #[arg(long, value_name = "DIR", required_unless_present = "here")]
    to: Option<PathBuf>,
    /// Make this host the only voter of the restored control plane, and start it
    #[arg(long, conflicts_with = "to")]
    here: bool,
    /// A voter of the restored control plane; repeat for each of one, three or five. Without an ID, it gets a new one.
    /// With --here: only for a host that had no voter
    #[arg(long = "member", value_name = "[ID:]REGION/NAME=HOST:PORT", required_unless_present = "here")]
    voters: Vec<VoterOption>,
    /// File with the private key of a recipient, from `age-keygen`
    #[arg(long, value_name = "FILE", required_unless_present_any = ["passphrase_file", "from_data"])]
    key: Option<PathBuf>,
    /// File with the passphrase of the backup
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key", "from_data"])]
    passphrase_file: Option<PathBuf>,
    /// Directory of the CA, to issue identities for the new voters [default: the one in the backup]
    #[arg(long, value_name = "DIR")]
    authority: Option<PathBuf>,
    /// With --here: do not ask for confirmation
    #[arg(long, requires = "here")]
    yes: bool,
    /// Reject a backup of another cluster than the one of this context file
    #[arg(long, value_name = "FILE")]
    context: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    layout: Layout,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Restored {
    cluster: String,
    incarnation: u64,
    revision: u64,
    voters: Vec<RestoredVoter>,
}

#[derive(Debug, Serialize)]
struct RestoredVoter {
    id: u64,
    region: String,
    name: String,
    directory: PathBuf,
}

/// Deletes what was made in the target directory, unless everything succeeds.
struct Target {
    dir: PathBuf,
    is_complete: bool,
}

impl Restore {
    pub fn run(self) -> anyhow::Result<()> {
        let Some(to) = &self.to else { return self.restore_here() };
        let problems = voter::problems(&self.voters);
        if !problems.is_empty() {
            return Err(WrongUsage(problems.join("; ")).into());
        }
        let mut target = Target::create(to)?;
        let backup = self.open(&target.dir)?;
        if let Some(path) = &self.context {
            let (dialer, _) = context::dial(path)?;
            same_cluster(&backup.head, &dialer.identity().current())?;
        }
        let voters = with_ids(&self.voters, backup.head.last_voter)?;
        let authority = self.authority(&backup.head)?;
        let (cluster, taken) = (backup.head.cluster.clone(), backup.head.taken);
        let new = voters
            .iter()
            .map(|(id, voter)| new_voter(*id, voter, directory(&target.dir, voter).join("data")));
        let position = control_plane::restore(backup, &new.collect::<Vec<_>>())?;
        for (id, voter) in &voters {
            write_configuration(&directory(&target.dir, voter), *id, voter, &voters, authority.is_some())?;
        }
        if let Some(authority) = &authority {
            write_identities(&target.dir, &cluster, authority, &voters)?;
        }
        target.is_complete = true;
        self.report(&target.dir, cluster, taken, position, &voters, authority.is_some())
    }

    fn open(&self, target: &Path) -> anyhow::Result<Backup> {
        let Some(data) = &self.from_data else { return self.open_sealed() };
        let Survivor { backup, id, last_write, uncertain } =
            Survivor::read(data, &target.join("unfinished"))?;
        let last = last_write.and_then(|last| last.duration_since(UNIX_EPOCH).ok());
        let last = last.map_or(UnixMs(0), |last| UnixMs(u64::try_from(last.as_millis()).unwrap_or(u64::MAX)));
        say!(
            "voter {id} last received a change at {}. Changes that only the lost voters had are missing, and nothing \
             tells which: compare with what operators did since then",
            moment::shown(last)
        );
        if uncertain > 0 {
            say!(
                "the last {uncertain} log entries of voter {id} may never have been acknowledged. They are included"
            );
        }
        Ok(backup)
    }

    #[cfg(not(feature = "backup"))]
    fn open_sealed(&self) -> anyhow::Result<Backup> {
        bail!("this build reads no backups; build rhumb with `--features backup`")
    }

    #[cfg(feature = "backup")]
    fn open_sealed(&self) -> anyhow::Result<Backup> {
        use control_plane::backup::seal::Key;
        use control_plane::backup::store::{Place, Store};
        let text = self.backup.as_deref().unwrap_or_default();
        let place: Place = text.parse().map_err(|error| WrongUsage(format!("{text}: {error}")))?;
        let key = match (&self.key, &self.passphrase_file) {
            (Some(key), _) => Key::in_file(key)?,
            (None, Some(passphrase)) => Key::passphrase_in(passphrase)?,
            (None, None) => bail!("give --key or --passphrase-file"),
        };
        // It reads until the process ends.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let runtime = Box::leak(Box::new(runtime));
        Ok(Store::open(&place.within, runtime.handle().clone())?.read(&place.name, &key)?)
    }

    /// The authority for the identities of the new voters.
    fn authority(&self, head: &BackupHead) -> anyhow::Result<Option<AuthorityPem>> {
        let Some(dir) = &self.authority else { return Ok(head.authority.clone()) };
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        Ok(Some(AuthorityPem { certificate: read("ca.pem")?, key: read("ca-key.pem")? }))
    }

    fn report(
        &self,
        dir: &Path,
        cluster: String,
        taken: UnixMs,
        position: Position,
        voters: &[(u64, Voter)],
        has_identities: bool,
    ) -> anyhow::Result<()> {
        let restored = Restored {
            cluster,
            incarnation: position.incarnation.0,
            revision: position.revision.0,
            voters: voters
                .iter()
                .map(|(id, voter)| RestoredVoter {
                    id: *id,
                    region: voter.region.to_string(),
                    name: voter.name.to_string(),
                    directory: directory(dir, voter),
                })
                .collect(),
        };
        let row = |(id, voter): &(u64, Voter)| {
            let name = format!("{}/{}", voter.region, voter.name);
            [id.to_string(), name, voter.address.to_string(), directory(dir, voter).display().to_string()]
        };
        self.output
            .print(&restored, || table(["ID", "VOTER", "ADDRESS", "FILES"], voters.iter().map(row)))?;
        if self.from_data.is_none() {
            say!("cluster {} is restored as of {}", restored.cluster, moment::shown(taken));
        }
        say!("{VOID}");
        if !has_identities {
            say!(
                "no identities were issued: put one into `identity` of each voter, or run this again with --authority"
            );
        }
        say!(
            "next: make sure that no voter of the old control plane runs or comes back. Copy the files of each voter to \
             its host, under the same path, and start it there: rhumb run voter --config \
             DIRECTORY/control-plane.toml"
        );
        say!(
            "then look at what was restored: rhumb get --context {0}. Edges and agents keep their previous state until \
             you run: rhumb cluster confirm-restore --context {0}",
            dir.join(CONTEXT).display()
        );
        Ok(())
    }
}

impl Target {
    fn create(dir: &Path) -> anyhow::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let failed = || format!("cannot use {}", dir.display());
        std::fs::create_dir_all(&dir).with_context(failed)?;
        if std::fs::read_dir(&dir).with_context(failed)?.next().is_some() {
            bail!("{} is not empty; choose a new directory", dir.display());
        }
        Ok(Self { dir, is_complete: false })
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

fn new_voter(id: u64, voter: &Voter, data: PathBuf) -> NewVoter {
    let (region, address) = (voter.region.clone(), voter.address.clone());
    NewVoter { config: VoterConfig { id, region, address, server_name: voter.server_name() }, data }
}

fn directory(dir: &Path, voter: &Voter) -> PathBuf {
    dir.join(voter.region.as_str()).join(voter.name.as_str())
}

/// Gives new ids to voters without one. An id that a lost voter had could let that voter in again.
fn with_ids(voters: &[VoterOption], last: u64) -> anyhow::Result<Vec<(u64, Voter)>> {
    let given = |option: &VoterOption| option.id.map(NonZeroU32::get).map(u64::from);
    if let Some(used) = voters.iter().filter_map(given).find(|id| *id <= last) {
        let words = format!(
            "--member: the cluster may have had a voter {used} before; use ids above {last}, or none"
        );
        return Err(WrongUsage(words).into());
    }
    let mut next = voters.iter().filter_map(given).max().unwrap_or(last);
    let with_id = |option: &VoterOption| {
        let id = given(option).unwrap_or_else(|| {
            next += 1;
            next
        });
        (id, option.voter.clone())
    };
    Ok(voters.iter().map(with_id).collect())
}

fn same_cluster(head: &BackupHead, operator: &Identity) -> anyhow::Result<()> {
    let expected = &operator.name().cluster;
    if head.cluster != *expected {
        bail!("the backup is of cluster {}, but the context file is for {expected}", head.cluster);
    }
    if head.authority.as_ref().is_some_and(|authority| !operator.trusts(&authority.certificate)) {
        bail!(
            "the backup is of another cluster with the name {expected}: it has a different CA than the \
             context file"
        );
    }
    Ok(())
}

fn write_configuration(
    dir: &Path,
    id: u64,
    voter: &Voter,
    voters: &[(u64, Voter)],
    has_authority: bool,
) -> anyhow::Result<()> {
    let mut file = generated::file_in(dir, id, voter, voters.to_vec());
    file.authority = file.authority.filter(|_| has_authority);
    let header = format!("Written by `rhumb cluster restore` for voter {}/{}.", voter.region, voter.name);
    let text = annotated::toml(&header, &file, &generated::settings())?;
    write(&dir.join("control-plane.toml"), &text)
}

/// Identities for the voters and an operator, and a context file.
fn write_identities(
    dir: &Path,
    cluster: &str,
    AuthorityPem { certificate, key }: &AuthorityPem,
    voters: &[(u64, Voter)],
) -> anyhow::Result<()> {
    let now = OffsetDateTime::now_utc();
    let issue = |authority: &Authority, voter: &Voter, role, name, to: &Path| {
        let name = Name { cluster: cluster.to_owned(), region: voter.region.clone(), role, name };
        authority.issue(&name, to, CERTIFICATE_LIFE, now)
    };
    for (at, (_, voter)) in voters.iter().enumerate() {
        let own = directory(dir, voter);
        let authority = Authority::restore(&own.join("authority"), certificate, key)?;
        issue(&authority, voter, Role::ControlPlane, voter.name.clone(), &own.join("identity"))?;
        if at == 0 {
            let name = OPERATOR.parse().context("the name fits its pattern")?;
            issue(&authority, voter, Role::Operator, name, &dir.join(OPERATOR))?;
        }
    }
    let control_plane = voters.iter().map(|(_, voter)| voter.listed()).collect();
    let file = context::File { identity: OPERATOR.into(), control_plane };
    write(&dir.join(CONTEXT), &toml::to_string(&file).context("a context file is plain data")?)
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    disk::write_atomically(path, text, disk::Readers::Everybody)
        .with_context(|| format!("cannot write {}", path.display()))
}

const VOID: &str = "all tokens and API tokens are void, since some may have been withdrawn after this state";
const OPERATOR: &str = "operator";
const CONTEXT: &str = "context.toml";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_voters_get_ids_that_no_voter_had() {
        let typed = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>();
        let ids = |texts: &[&str]| {
            let voters = with_ids(&typed(texts), 3);
            voters.map(|voters| voters.into_iter().map(|(id, _)| id).collect::<Vec<_>>())
        };
        let [a, b, c] = ["us-east/a=10.0.0.1:1", "us-east/b=10.0.0.2:1", "us-east/c=10.0.0.3:1"];
        assert_eq!(ids(&[a, b, c]).unwrap(), [4, 5, 6]);
        assert_eq!(ids(&[a, &format!("7:{b}"), c]).unwrap(), [8, 7, 9]);
        assert!(ids(&[&format!("3:{a}")]).unwrap_err().to_string().contains("above 3"));
    }

    #[test]
    fn target_must_be_empty_and_nothing_half_done_stays() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("new");
        std::fs::write(Target::create(&new).unwrap().dir.join("half"), "").unwrap();
        assert!(!new.exists());
        let mut target = Target::create(&new).unwrap();
        target.is_complete = true;
        drop(target);
        assert!(new.exists());
        assert!(Target::create(dir.path()).is_err());
        assert!(new.exists());
    }
}
