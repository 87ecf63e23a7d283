//! `rhumb host leave`: takes this host out of its cluster, and deletes its files.

use super::layout::{Configured, Layout};
use super::units;
use anyhow::anyhow;
use clap::Args;
use client::join::{JoinError, ask_as};
use client::{Dialer, Operator, VoterList};
use identity::refusal::REVOKED;
use identity::{Identity, Live, Role};
use terminal::confirm::confirm;
use terminal::failure::{Problems, TryLater};
use terminal::options::Output;
use terminal::say;
use time::OffsetDateTime;
use types::access::join::Question;

#[derive(Debug, Args)]
pub struct Leave {
    /// Do not tell the cluster: for a copy of another host, and for a host that was removed
    #[arg(long)]
    local: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    layout: Layout,
}

/// What the voters say to the certificate of a role.
pub(super) enum Membership {
    Accepted(Box<Operator>),
    Revoked,
    Unknown(anyhow::Error),
}

impl Leave {
    pub(super) fn unasked(layout: Layout) -> Self {
        Self { local: false, yes: true, output: Output { json: false }, layout }
    }

    pub async fn run(self) -> anyhow::Result<()> {
        let (layout, roles) = (&self.layout, self.layout.roles());
        layout.require_rights()?;
        let member = roles.last().filter(|_| !self.local).map(|role| layout.configured(*role)).transpose()?;
        let voter = control_plane::owner(&layout.data(Role::ControlPlane)).ok().flatten();
        if !self.local && (voter.is_some() || roles.contains(&Role::ControlPlane)) {
            let host = member.map_or("REGION/NAME".to_owned(), |member| member.host.to_string());
            anyhow::bail!(
                "this host has a voter; run `rhumb host remove {host}` as an admin, then `rhumb host leave --local` here"
            );
        }
        let operator = match &member {
            Some(member) => match membership(member).await {
                Membership::Accepted(operator) => Some(*operator),
                Membership::Revoked => None,
                Membership::Unknown(error) => return Err(error),
            },
            None => None,
        };
        let removes =
            member.as_ref().map(|it| format!("Take {} out of its cluster? ", it.host)).unwrap_or_default();
        let keys =
            if layout.authority().exists() { ", with the data of its voter and the CA's key" } else { "" };
        let has_files = !roles.is_empty() || Role::OF_HOSTS.iter().any(|role| layout.home(*role).exists());
        if has_files && !confirm(&format!("{removes}Stop all roles and delete their files{keys}?"), self.yes)?
        {
            return Ok(());
        }
        // First, so that requests finish and their usage reaches the ledger.
        units::stop(layout, &roles)?;
        units::leave_at_shutdown(layout, false)?;
        if let Some((operator, member)) = operator.zip(member.as_ref()) {
            match operator.leave().await.map_err(operator::Error::from) {
                // The reply may have been lost with the connection, whose certificate this call revokes.
                Err(_) if operator.dialer().identity().current().is_revoked() => {}
                Err(error @ operator::Error::Unavailable { .. }) => {
                    return Err(TryLater(anyhow!(error).context(NOT_LEFT)).into());
                }
                left => left.map_err(|error| anyhow!(error).context(NOT_LEFT))?,
            }
            say!("{} has left its cluster", member.host);
        }
        voter.map(|(cluster, _)| layout.set_last_cluster(&cluster)).transpose()?;
        let changed = layout.delete_files()?;
        say!(
            "{}",
            if changed {
                "the files of all roles are deleted"
            } else {
                "nothing to do: this host is not set up"
            }
        );
        self.output
            .print(&serde_json::json!({"host": member.map(|it| it.host), "changed": changed}), String::new)
    }
}

pub(super) async fn membership(
    Configured { host, identity, voters, data, dial_map, .. }: &Configured,
) -> Membership {
    let by_admin =
        format!("an admin can run `rhumb host remove {host}`; then run `rhumb host leave --local` here");
    let identity = match Identity::load(identity) {
        Ok(identity) if identity.is_revoked() => return Membership::Revoked,
        Ok(identity) => identity,
        Err(error) => return Membership::Unknown(Problems::one(format!("{:#}", anyhow!(error)), by_admin)),
    };
    let has_expired = identity.not_after() <= OffsetDateTime::now_utc();
    let (dialer, voters) =
        (Dialer::new(Live::new(identity)).through(dial_map.clone()), VoterList::open(voters.clone(), data));
    let listed = voters.now();
    let asked = listed.iter().map(|voter| ask_as(&dialer, &voter.address, true, &Question::Time));
    let (accepted, errors): (Vec<_>, Vec<_>) =
        futures_util::future::join_all(asked).await.into_iter().partition(Result::is_ok);
    let errors = Vec::from_iter(errors.into_iter().filter_map(Result::err));
    if errors.iter().any(|error| matches!(error, JoinError::Refused(why) if why.ends_with(REVOKED))) {
        return Membership::Revoked;
    }
    match errors.into_iter().min_by_key(JoinError::may_pass).filter(|_| accepted.is_empty()) {
        _ if has_expired => {
            Membership::Unknown(Problems::one("the certificates of this host have expired", by_admin))
        }
        None => Membership::Accepted(Box::new(Operator::new(dialer, voters))),
        Some(error) if error.may_pass() => {
            Membership::Unknown(TryLater(Problems::one(error.to_string(), by_admin)).into())
        }
        Some(error) => Membership::Unknown(Problems::one(error.to_string(), by_admin)),
    }
}

const NOT_LEFT: &str = "the roles are stopped, but the host has not left; run this again";
