//! Checks what a role needs of its host: ports, directories, and the data of a voter.

use super::{Findings, sentence};
use crate::runtime::block_on;
use identity::Identity;
use nix::unistd::{AccessFlags, access};
use outbound::probe;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

impl Findings {
    /// Ports may be in use by the role itself, whose metrics begin with `prefix`.
    pub(super) fn check_ports(
        &mut self,
        prefix: &str,
        admin: SocketAddr,
        others: impl IntoIterator<Item = (&'static str, SocketAddr)>,
    ) {
        let is_running = TcpListener::bind(admin).is_err() && block_on(has_metrics(admin, prefix));
        for (field, address) in others.into_iter().chain([("admin", admin)]) {
            let Err(error) = TcpListener::bind(address) else { continue };
            match error.kind() {
                ErrorKind::AddrInUse if is_running => {}
                ErrorKind::AddrInUse => self.problems.push(format!(
                    "{field}: another process listens on {address}; `ss -ltnp sport = :{}` shows which",
                    address.port()
                )),
                ErrorKind::PermissionDenied => {
                    self.warnings.push(format!("{field}: this user may not listen on {address}"));
                }
                _ => self.problems.push(format!("{field}: cannot listen on {address}: {error}")),
            }
        }
    }

    /// Directories that do not exist are created, so their parent counts. The role may run as another user than this
    /// command, so missing permissions are only a warning.
    pub(super) fn check_writable<'a>(&mut self, dirs: impl IntoIterator<Item = (&'static str, &'a PathBuf)>) {
        for (field, dir) in dirs {
            let Some(existing) = dir.ancestors().find(|dir| dir.exists()) else { continue };
            if !existing.is_dir() {
                self.problems.push(format!("{field}: {} is not a directory", existing.display()));
            } else if let Err(error) = access(existing, AccessFlags::W_OK) {
                self.warnings.push(format!(
                    "{field}: this user cannot write to {}: {}",
                    existing.display(),
                    error.desc()
                ));
            } else if daemon::free_bytes(existing) == Some(0) {
                self.problems.push(format!("{field}: the disk of {} is full", existing.display()));
            }
        }
    }

    pub(super) fn check_voter_data(&mut self, config: &control_plane::Config) {
        let Ok(identity) = Identity::load(&config.identity) else { return };
        let (data, own) = (config.data.display(), &identity.name().cluster);
        let problem = match control_plane::owner(&config.data) {
            Ok(Some((cluster, id))) if cluster == *own && id == config.id => return,
            Ok(Some((cluster, id))) => format!(
                "{data} belongs to voter {id} of cluster {cluster}, not to voter {} of {own}",
                config.id
            ),
            Ok(None) => format!(
                "{data} is not the directory of a voter; if its disk was lost, join again with a token from `rhumb host invite --host {}`",
                identity.name().host()
            ),
            Err(error) => sentence(error),
        };
        self.problems.push(format!("data: {problem}"));
    }
}

async fn has_metrics(admin: SocketAddr, prefix: &str) -> bool {
    probe::get(admin, "/metrics").await.is_ok_and(|(_, page)| String::from_utf8_lossy(&page).contains(prefix))
}
