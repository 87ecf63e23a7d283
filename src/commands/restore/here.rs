//! `rhumb cluster restore --here`: restores a control plane into one voter on this host, in the place where its units expect it.
//! Other hosts then join as voters.

use super::former::{self, Alive};
use super::{Restore, VOID, new_voter};
use crate::host::install::{self, OwnVoter, Setup};
use crate::host::options::OwnOptions;
use crate::host::units;
use anyhow::Context;
use client::Dialer;
use client::own_address::Joined;
use configuration::voter::Voter;
use control_plane::{Backup, SurvivorError};
use identity::trusted::pin_of;
use identity::{Authority, CERTIFICATE_LIFE, Identity, Live, Name, Role};
use operator::invitation::ZONE;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use terminal::confirm::confirm;
use terminal::failure::{Problems, WrongUsage};
use terminal::say;
use time::OffsetDateTime;
use types::access::Trust;
use types::access::join::port;
use types::{HostPort, NodeKey};

impl Restore {
    pub(super) fn restore_here(self) -> anyhow::Result<()> {
        let (layout, runtime) =
            (&self.layout, tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        layout.require_rights()?;
        let voter = self.own_voter()?;
        let host = NodeKey { region: voter.region.clone(), node: voter.name.clone() };
        // Nothing in it has ever been part of a cluster.
        let _ = std::fs::remove_dir_all(layout.staging());
        let staging = install::stage(layout)?;
        // The data of a voter can only be read while it does not run, and it is stopped only after all checks.
        let sealed = self.from_data.is_none().then(|| self.open(&staging)).transpose()?;
        let cluster = self.cluster_of(sealed.as_ref())?;
        let (authority, identity) =
            self.issue(sealed.as_ref(), &Name::on_host(&cluster, Role::ControlPlane, &host), &staging)?;
        let dialer = Dialer::new(Live::new(identity.clone()));
        let alive = Vec::from_iter(runtime.block_on(former::alive(&dialer, layout, self.context.as_deref())));
        let is_repeated = std::fs::read_to_string(self.mark()).is_ok_and(|mark| mark == self.source());
        if is_repeated && alive.iter().any(|it| it.host == host && it.has_leader) {
            say!("nothing to do: cluster {cluster} was restored from this source, and works");
            return self
                .output
                .print(&serde_json::json!({"cluster": cluster, "changed": false}), String::new);
        }
        if !self.may_replace(&alive, &host)? {
            return Ok(());
        }
        units::stop(layout, &Vec::from_iter(self.from_data.iter().map(|_| Role::ControlPlane)))?;
        let made = sealed.map_or_else(|| self.open(&staging), Ok).and_then(|backup| {
            let id = backup.head.last_voter + 1;
            control_plane::restore(backup, &[new_voter(id, &voter, staging.join("data"))])?;
            Ok(id)
        });
        let id = made.inspect_err(|_| units::resume(layout, Role::ControlPlane))?;
        let (address, own) = self.addresses(voter.address);
        let setup = Setup {
            identities: vec![identity],
            authority: authority.certificate().to_owned(),
            voter: Some(OwnVoter { id, founded: Some((staging.join("data"), authority)) }),
            ..Setup::draft(host, ZONE.parse()?, address, own)
        };
        setup.install(layout, None)?;
        disk::write_atomically(&self.mark(), self.source(), disk::Readers::Owner)?;
        runtime
            .block_on(units::start(layout, &setup.roles()))
            .map_err(|error| anyhow::anyhow!("{error:#}"))?;
        say!(
            "cluster {cluster} is restored, with {} as its only voter; {VOID}\nnext: make sure that no old voter comes back, look \
             at `rhumb get`, and let edges and agents follow with `rhumb cluster confirm-restore`; without credentials, run `rhumb \
             login` with sudo first",
            setup.host
        );
        self.output.print(&serde_json::json!({"cluster": cluster, "changed": true}), String::new)
    }

    fn cluster_of(&self, sealed: Option<&Backup>) -> anyhow::Result<String> {
        let Some(data) = &self.from_data else {
            return Ok(sealed.map(|it| it.head.cluster.clone()).unwrap_or_default());
        };
        let problem = || SurvivorError::NoVoter { data: data.clone() }.to_string();
        let next = format!(
            "that of this host is {}; nothing was changed",
            self.layout.data(Role::ControlPlane).display()
        );
        Ok(control_plane::owner(data).ok().flatten().ok_or_else(|| Problems::one(problem(), next))?.0)
    }

    /// The CA, and an identity that rejects all that this host knows to be revoked. That includes a CA which was replaced
    /// after the backup.
    fn issue(
        &self,
        sealed: Option<&Backup>,
        name: &Name,
        staging: &Path,
    ) -> anyhow::Result<(Authority, Identity)> {
        let (now, mut trust) = (OffsetDateTime::now_utc(), former::trust(&self.layout, &name.cluster));
        let signs = |it: &Authority| {
            trust.authorities.first().is_some_and(|signer| pin_of(signer) == pin_of(it.certificate()))
        };
        let kept = Authority::load(self.authority.as_ref().unwrap_or(&self.layout.authority()));
        let authority = match sealed.and_then(|backup| backup.head.authority.as_ref()) {
            Some(pem) if self.authority.is_none() && !kept.as_ref().is_ok_and(signs) => {
                Authority::from_pem(&pem.certificate, &pem.key, now)?
            }
            _ => kept.context(
                "neither the source nor this host has the CA; name its directory with --authority",
            )?,
        };
        if !trust.authorities.is_empty() && !signs(&authority) {
            say!("note: this host trusts another CA than the restored one; hosts that do must join again");
            trust = Trust { revoked: trust.revoked, ..Trust::default() };
        }
        authority.issue(name, &staging.join("identity"), CERTIFICATE_LIFE, now)?;
        let live = Live::new(Identity::load(&staging.join("identity"))?);
        live.learn(&trust)?;
        Ok((authority, Identity::clone(&live.current())))
    }

    /// Two control planes would both take writes, and a revocation in one would not reach the edges of the other.
    fn may_replace(&self, alive: &[Alive], own: &NodeKey) -> anyhow::Result<bool> {
        let others = Vec::from_iter(alive.iter().filter(|it| it.host != *own));
        let names = Vec::from_iter(others.iter().map(|it| it.host.to_string())).join(" and ");
        if others.iter().any(|it| it.has_leader) {
            let problem = format!(
                "the control plane still works, at {names}, and a restore would make a second one; nothing was changed"
            );
            let next = format!(
                "to replace only this voter, join with a token from `rhumb host invite --host {own}`; to go back to this state, stop all voters first"
            );
            return Err(Problems::one(problem, next));
        }
        match (others.is_empty(), alive.iter().any(|it| it.has_leader)) {
            (false, _) => confirm(
                &format!("The voter on {names} still runs, and must be stopped permanently. Restore?"),
                self.yes,
            ),
            (true, true) => {
                confirm("The voter of this host works, and its state will be replaced. Restore?", self.yes)
            }
            (true, false) => confirm(
                "No other voter responds. If they are only cut off, there will be two control planes. Restore?",
                self.yes,
            ),
        }
    }

    /// A voter announces its public address, if its host has one.
    fn addresses(&self, announced: HostPort) -> (String, OwnOptions) {
        let private =
            Joined::read(&self.layout.identity(Role::ControlPlane)).filter(|_| self.voters.is_empty());
        match (announced, private) {
            (HostPort::Address(public), Some(Joined(private))) if public.ip() != private => (
                private.to_string(),
                OwnOptions { public_address: Some(public.ip()), ..OwnOptions::default() },
            ),
            (HostPort::Address(address), _) => (address.ip().to_string(), OwnOptions::default()),
            (HostPort::Name { host, .. }, _) => (host.into(), OwnOptions::default()),
        }
    }

    /// Names the source of the last restore. It goes with the certificate that this command has issued.
    fn mark(&self) -> PathBuf {
        self.layout.identity(Role::ControlPlane).join("restored-from")
    }

    fn source(&self) -> String {
        let path = self.from_data.as_ref().map(|data| data.display().to_string());
        let source = path.or_else(|| self.backup.clone()).unwrap_or_default();
        let changed = self.backup.as_ref().and_then(|file| std::fs::metadata(file).ok()).map(|it| it.mtime());
        format!("{source} {}", changed.unwrap_or(0))
    }

    /// The voter that is given, or else the one that this host had.
    fn own_voter(&self) -> anyhow::Result<Voter> {
        let usual_port = port(Role::ControlPlane);
        let voter = match &self.voters[..] {
            [only] if only.id.is_none() => Some(only.voter.clone()),
            [] if self.layout.roles().contains(&Role::ControlPlane) => {
                let file: control_plane::File =
                    configuration::parse(&self.layout.config(Role::ControlPlane), "control-plane")?;
                let own = file.voters.into_iter().find(|entry| entry.id == file.id);
                own.map(|own| Voter { region: file.region, name: file.name, address: own.address })
            }
            _ => None,
        };
        let wrong = || {
            WrongUsage(format!("--here: name this host once, with --member REGION/NAME=HOST:{usual_port}"))
                .into()
        };
        voter.filter(|voter| voter.address.port() == usual_port).ok_or_else(wrong)
    }
}
