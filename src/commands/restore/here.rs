//! `rhumb restore --here`: restores a control plane into one voter on this host, in the place where its units expect it.
//! Other hosts then join as voters.

use super::{Restore, new_voter};
use crate::host::install::{self, OwnVoter, Setup};
use crate::host::units;
use anyhow::Context;
use configuration::voter::Voter;
use identity::{Authority, CERTIFICATE_LIFE, Identity, Name, Role};
use operator::invitation::ZONE;
use terminal::failure::WrongUsage;
use terminal::say;
use time::OffsetDateTime;
use types::access::join::port;
use types::{HostPort, NodeKey};

impl Restore {
    pub(super) fn restore_here(mut self) -> anyhow::Result<()> {
        let layout = self.layout.clone();
        layout.require_rights()?;
        let voter = self.own_voter()?;
        if self.from_data.is_some() {
            self.authority.get_or_insert_with(|| layout.authority());
            // Its data can only be read while it does not run.
            units::stop(&layout, &[Role::ControlPlane])?;
        }
        // Nothing in it has ever been part of a cluster.
        let _ = std::fs::remove_dir_all(layout.staging());
        let (staging, now) = (install::stage(&layout)?, OffsetDateTime::now_utc());
        let backup = self.open(&staging)?;
        let pem = self.authority(&backup.head)?.context("the backup has no CA")?;
        let authority = Authority::from_pem(&pem.certificate, &pem.key, now)?;
        let (cluster, id, data) =
            (backup.head.cluster.clone(), backup.head.last_voter + 1, staging.join("data"));
        control_plane::restore(backup, &[new_voter(id, &voter, data.clone())])?;
        let Voter { region, name, address } = voter;
        let (host, identity) = (NodeKey { region, node: name }, staging.join("identity"));
        authority.issue(
            &Name::on_host(&cluster, Role::ControlPlane, &host),
            &identity,
            CERTIFICATE_LIFE,
            now,
        )?;
        let setup = Setup {
            host,
            zone: ZONE.parse()?,
            address: match address {
                HostPort::Address(address) => address.ip().to_string(),
                HostPort::Name { host, .. } => host.into(),
            },
            identities: vec![Identity::load(&identity)?],
            authority: pem.certificate,
            public: None,
            others: Vec::new(),
            voter: Some(OwnVoter { id, founded: Some((data, authority)) }),
        };
        setup.install(&layout)?;
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(units::start(&layout, &setup.roles()))?;
        say!(
            "cluster {cluster} is restored, with {} as its only voter\nnext: make sure that no old voter comes back, look at \
             `rhumb get`, and let edges and agents follow with `rhumb cluster confirm-restore`; without credentials, run `rhumb \
             login` with sudo first",
            setup.host
        );
        Ok(())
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
