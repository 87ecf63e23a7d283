//! Writes the files of a host's roles.
//!
//! Each directory is created in a place that only root can reach, and then renamed. So nothing is half-written, and root
//! follows no link that a role has left. Configurations come last, because a role is set up once it has one.

use super::layout::Layout;
use super::options::OwnOptions;
use super::receipt::Receipt;
use super::{place, units};
use anyhow::Context;
use client::own_address::{Joined, is_own};
use configuration::voter::{Voter, nearest_first};
use configuration::{Site, annotated};
use disk::files::give_to;
use disk::{Readers, write_atomically};
use identity::{Authority, Identity, Role};
use models::built_in;
use nix::unistd::User;
use operator::moment;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::say;
use types::access::join::port;
use types::{DialMap, HostPort, NodeKey, ZoneName};

/// All that a host needs.
pub struct Setup {
    pub host: NodeKey,
    pub zone: ZoneName,
    /// An IP address or a host name.
    pub address: String,
    pub own: OwnOptions,
    pub identities: Vec<Identity>,
    /// The certificate of the CA, in PEM.
    pub authority: String,
    /// Certificate and key for clients, in PEM.
    pub public: Option<(String, String)>,
    /// The other members of the control plane, with their ids.
    pub others: Vec<(u64, Voter)>,
    pub voter: Option<OwnVoter>,
}

pub struct OwnVoter {
    pub id: u64,
    /// The data directory and the CA of a voter that founds a cluster, in the staging directory.
    pub founded: Option<(PathBuf, Authority)>,
}

/// Creates the staging directory, and keeps what an interrupted join has left there.
pub fn stage(layout: &Layout) -> anyhow::Result<PathBuf> {
    let staging = layout.staging();
    let made = open_to_all(&layout.state())
        .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(&staging));
    made.with_context(|| format!("cannot create {}", staging.display()))?;
    Ok(staging)
}

impl Setup {
    /// Without anything from the cluster.
    pub fn draft(host: NodeKey, zone: ZoneName, address: String, own: OwnOptions) -> Self {
        let (identities, authority, public, others, voter) = Default::default();
        Self { host, zone, address, own, identities, authority, public, others, voter }
    }

    /// What its voter announces.
    pub fn voter_address(&self) -> anyhow::Result<HostPort> {
        let address = self.own.public_address.map_or(self.address.clone(), |public| public.to_string());
        HostPort::from_parts(&address, port(Role::ControlPlane)).context("the address is malformed")
    }

    pub fn roles(&self) -> Vec<Role> {
        self.identities.iter().map(|identity| identity.name().role).collect()
    }

    /// Stops roles that run. Keeps their data, and what operators have changed in their configurations.
    pub fn install(&self, layout: &Layout, receipt: Option<&Receipt>) -> anyhow::Result<()> {
        units::stop(
            layout,
            &layout.roles().into_iter().filter(|role| self.roles().contains(role)).collect::<Vec<_>>(),
        )?;
        open_to_all(&layout.etc()).with_context(|| format!("cannot create {}", layout.etc().display()))?;
        for identity in &self.identities {
            self.install_role(layout, identity)
                .with_context(|| format!("cannot write the files of the {}", identity.name().role))?;
        }
        receipt.map(|receipt| receipt.write(layout)).transpose()?;
        for role in self.roles() {
            let (path, text) = (layout.config(role), self.configuration(layout, role)?);
            write_public(&path, &text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        fs::remove_dir_all(layout.staging())
            .with_context(|| format!("cannot remove {}", layout.staging().display()))
    }

    fn install_role(&self, layout: &Layout, identity: &Identity) -> anyhow::Result<()> {
        let role = identity.name().role;
        let owner = User::from_name(&units::name(role)).ok().flatten().filter(|_| layout.is_system());
        let place = |path: &Path, make: &dyn Fn(&Path) -> anyhow::Result<()>| {
            let new = layout.staging().join("new");
            // An interrupted command may have left it.
            let _ = fs::remove_dir_all(&new);
            DirBuilder::new().mode(0o700).create(&new)?;
            make(&new)?;
            owner.as_ref().map_or(Ok(()), |owner| give_to(&new, owner.uid.as_raw(), owner.gid.as_raw()))?;
            // The data of a previous voter may be the last copy of something.
            let is_kept = role == Role::ControlPlane
                && path == layout.data(role)
                && path.read_dir().is_ok_and(|mut it| it.next().is_some());
            let aside = path.with_extension(if is_kept {
                format!("before-{}", moment::now().0)
            } else {
                "old".to_owned()
            });
            place::replace(&new, path, &aside)
                .with_context(|| format!("cannot create {}", path.display()))?;
            if is_kept {
                say!(
                    "note: the data of the previous voter is now in {}; delete it when the cluster is healthy",
                    aside.display()
                );
            } else {
                drop(fs::remove_dir_all(aside));
            }
            anyhow::Ok(())
        };
        let ensure = |path: &Path| if path.exists() { Ok(()) } else { place(path, &|_| Ok(())) };
        ensure(&layout.home(role))?;
        place(&layout.identity(role), &|dir| {
            let followed = self.address.parse().ok().filter(|address| is_own(*address));
            followed.map(|address| Joined(address).write(dir)).transpose()?;
            Ok(identity.create(dir, &self.authority)?)
        })?;
        match (role, &self.voter, &self.public) {
            (Role::ControlPlane, Some(OwnVoter { id, founded }), _) => {
                let (data, cluster) = (layout.data(role), &identity.name().cluster);
                if founded.is_some()
                    || control_plane::owner(&data).ok().flatten() != Some((cluster.clone(), *id))
                {
                    place(&data, &|dir| match founded {
                        Some((made, _)) => Ok(fs::rename(made, dir)?),
                        None => Ok(control_plane::create_joining(dir, cluster, *id)?),
                    })?;
                }
                match founded {
                    Some((_, authority)) => place(&layout.authority(), &|dir| Ok(authority.store(dir)?))?,
                    // The voter copies the CA from the others.
                    None => ensure(&layout.authority())?,
                }
            }
            (Role::Edge, _, Some((certificate, key))) => {
                let paths = identity::files::Paths::in_dir(&layout.public());
                let public =
                    self.own.public_address.map(|public| format!(" and {public}")).unwrap_or_default();
                let note =
                    format!("{PUBLIC_NOTE}For {}{public} in {}.\n", self.address, identity.name().cluster);
                if !is_worth_keeping(&paths.certificate, &note, &layout.clients_authority()) {
                    open_to_all(&layout.public())?;
                    write_public(&paths.certificate, &format!("{note}{certificate}"))?;
                    write_atomically(&paths.key, key, Readers::Owner)?;
                    owner.as_ref().map_or(Ok(()), |owner| {
                        give_to(&paths.key, owner.uid.as_raw(), owner.gid.as_raw())
                    })?;
                    write_public(&layout.clients_authority(), &self.authority)?;
                }
            }
            (Role::RegionAgent, ..) => {
                let model = built_in::keep(&layout.state().join(built_in::MODELS))?.dir;
                open_to_all(&model)?;
                model
                    .read_dir()?
                    .try_for_each(|file| fs::set_permissions(file?.path(), Permissions::from_mode(0o644)))?;
            }
            _ => {}
        }
        ensure(&layout.data(role))
    }

    pub(super) fn configuration(&self, layout: &Layout, role: Role) -> anyhow::Result<String> {
        let Self { host, address, .. } = self;
        let own = self.voter_address()?;
        let own = self.voter.as_ref().map(|voter| {
            (voter.id, Voter { region: host.region.clone(), name: host.node.clone(), address: own })
        });
        let members: Vec<(u64, Voter)> = own.into_iter().chain(self.others.iter().cloned()).collect();
        let mut voters =
            nearest_first(members.iter().map(|(_, voter)| voter.clone()).collect(), &host.region);
        for own in voters
            .iter_mut()
            .filter(|it| self.voter.is_some() && (&it.region, &it.name) == (&host.region, &host.node))
        {
            own.address = HostPort::from_parts(address, port(Role::ControlPlane))
                .context("the address is malformed")?;
        }
        let kept = layout.config(role).exists();
        let admin = self.own.admin(
            role,
            address,
            kept.then(|| layout.configured(role)).transpose()?.map(|it| it.admin),
        );
        let site = Site {
            region: host.region.clone(),
            admin,
            identity: layout.identity(role),
            data: layout.data(role),
            dial_map: DialMap::default(),
        };
        let (path, name, listen) = (layout.config(role), host.node.clone(), self.own.listen(role, address));
        let handover = Some(layout.home(role).join("handover.sock"))
            .filter(|path| daemon::handover::problems_of(path).next().is_none());
        let header = format!(
            "The {role} of {host}. To use an optional setting, remove the # before its name.\nCheck it: rhumb host check --config {} --role {role}",
            path.display()
        );
        Ok(match role {
            Role::ControlPlane => {
                let id = self.voter.as_ref().map_or(0, |voter| voter.id);
                let mut new =
                    configuration::control_plane::file(site, name, id, listen, usable(members, layout));
                new.authority = Some(layout.authority());
                let file = if kept {
                    control_plane::File {
                        id,
                        listen,
                        admin,
                        voters: new.voters,
                        data: new.data,
                        identity: new.identity,
                        authority: new.authority,
                        ..configuration::parse(&path, role.as_str())?
                    }
                } else {
                    new
                };
                annotated::toml(
                    &header,
                    &self.own.customised::<_, control_plane::Config>(role, file)?,
                    &configuration::control_plane::settings(),
                )?
            }
            Role::Edge => {
                let new = edge::File {
                    tls: Some(configuration::edge::tls(listen, &layout.public())),
                    drain_seconds: DRAIN_SECONDS,
                    handover,
                    ..configuration::edge::file(site, name, &voters)
                };
                let file = if kept {
                    edge::File {
                        name: new.name,
                        admin,
                        control_plane: new.control_plane,
                        identity: new.identity,
                        ..configuration::parse(&path, role.as_str())?
                    }
                } else {
                    new
                };
                annotated::toml(
                    &header,
                    &self.own.customised::<_, edge::Config>(role, file)?,
                    &configuration::edge::settings(),
                )?
            }
            Role::Dns => {
                let new = configuration::dns::file(site, name, vec![listen], &voters);
                let file = if kept {
                    dns::File {
                        name: new.name,
                        listen: new.listen,
                        admin,
                        control_plane: new.control_plane,
                        identity: new.identity,
                        ..configuration::parse(&path, role.as_str())?
                    }
                } else {
                    new
                };
                annotated::toml(
                    &header,
                    &self.own.customised::<_, dns::Config>(role, file)?,
                    &configuration::dns::settings(),
                )?
            }
            Role::RegionAgent | Role::Operator => {
                let logs = layout.home(role).join("logs");
                let new = region_agent::File {
                    drain_seconds: DRAIN_SECONDS,
                    handover,
                    ..configuration::region_agent::file(site, self.zone.clone(), name, listen, logs, &voters)
                };
                let file = if kept {
                    region_agent::File {
                        control_plane: new.control_plane,
                        identity: new.identity,
                        node: new.node,
                        admin,
                        ingress: listen,
                        zone: new.zone,
                        ..configuration::parse(&path, role.as_str())?
                    }
                } else {
                    new
                };
                annotated::toml(
                    &header,
                    &self.own.customised::<_, region_agent::Config>(role, file)?,
                    &configuration::region_agent::settings(),
                )?
            }
        })
    }
}

/// The members for a voter's file, itself first. A voter that has founded its cluster must list 1, 3 or 5.
fn usable(mut members: Vec<(u64, Voter)>, layout: &Layout) -> Vec<(u64, Voter)> {
    if !control_plane::is_joining(&layout.data(Role::ControlPlane)) {
        members.truncate([5, 3, 1].into_iter().find(|odd| *odd <= members.len()).unwrap_or(1));
    }
    members
}

/// Roles read these, whatever the umask of root is.
fn open_to_all(dir: &Path) -> std::io::Result<()> {
    let ours: Vec<&Path> =
        dir.ancestors().take_while(|dir| !dir.ends_with("lib") && !dir.ends_with("etc")).collect();
    fs::create_dir_all(dir)?;
    ours.into_iter().try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o755)))
}

fn write_public(path: &Path, text: &str) -> std::io::Result<()> {
    write_atomically(path, text, Readers::Everybody)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

/// An operator's own certificate for clients stays. So does ours while it fits and is young, because a new one may come
/// from another CA than the one that clients trust. Without the file of its `authority`, it is of no use.
fn is_worth_keeping(certificate: &Path, note: &str, authority: &Path) -> bool {
    let Ok(kept) = fs::read_to_string(certificate) else { return false };
    let age = certificate.metadata().and_then(|file| file.modified()).ok().and_then(|at| at.elapsed().ok());
    let fits = kept.starts_with(note) && authority.exists();
    !kept.starts_with(PUBLIC_NOTE) || (fits && age.is_some_and(|age| age < PUBLIC_KEPT))
}

const PUBLIC_KEPT: Duration = Duration::from_secs(365 * 24 * 3600);
/// Tells this certificate from one that an operator has put there. Hosts have it on disk, so it must not change.
const PUBLIC_NOTE: &str =
    "From the cluster's own authority. Replace this file and key.pem, and the edge uses the new ones.\n";
/// Long responses take minutes. An upgrade waits for none of this, since the new process serves meanwhile.
const DRAIN_SECONDS: u64 = 300;
