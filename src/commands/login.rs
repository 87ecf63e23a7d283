//! `rhumb login`: gets the credentials of an operator.

use crate::commands::context;
use crate::host::join::as_name;
use crate::host::layout::Layout;
use crate::token::{self, TokenOptions};
use anyhow::Context;
use clap::Args;
use client::VoterAddress;
use configuration::voter::Voter;
use identity::{Authority, Identity, Name, OPERATOR_LIFE, Renewal, Role};
use std::path::{Path, PathBuf};
use terminal::failure::Problems;
use terminal::say;
use time::OffsetDateTime;
use types::access::join::Credentials as Proof;
use types::access::{Grant, Token};
use types::{HostPort, NodeName};

#[derive(Debug, Args)]
pub struct Login {
    /// A voter of the cluster [default: this host's own, for root, without a token]
    #[arg(value_parser = token::voter_address)]
    voter: Option<HostPort>,
    #[command(flatten)]
    token: TokenOptions,
    /// Where to save the credentials [default: ~/.config/rhumb/context.toml]
    #[arg(long, value_name = "FILE")]
    context: Option<PathBuf>,
    #[command(flatten)]
    layout: Layout,
}

pub struct Credentials {
    pub identity: Identity,
    /// In PEM.
    authority: String,
    voters: Vec<VoterAddress>,
}

impl Login {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        let credentials = match &self.voter {
            Some(voter) => redeem(voter, self.token.read()?, Some(self.context.clone())).await?,
            None => of_root(&self.layout)?,
        };
        let name = credentials.identity.name();
        let path = context::for_saving(self.context, Some(&name.cluster))?;
        credentials.save(&path)?;
        say!("you are operator {} of cluster {}; credentials in {}", name.name, name.cluster, path.display());
        Ok(())
    }
}

impl Credentials {
    pub fn save(&self, path: &Path) -> anyhow::Result<()> {
        context::save(path, &self.identity, &self.authority, self.voters.clone())
    }
}

/// Uses a token up. With `saved_in`, it first checks that the credentials can go there.
pub async fn redeem(
    voter: &HostPort,
    token: Token,
    saved_in: Option<Option<PathBuf>>,
) -> anyhow::Result<Credentials> {
    let proof = Proof { token: token.secret, claim: token::random_secret()? };
    let offer = token::look(voter, &token, proof.claim).await?;
    let Grant::Operator { name, .. } = offer.grant else {
        return Err(Problems::one(
            format!("the token is for {}", offer.grant),
            "use it with `rhumb join` on that host",
        ));
    };
    saved_in.map(|path| context::for_saving(path, Some(&offer.cluster))).transpose()?;
    let names = vec![Name::invited(&offer.cluster, name)];
    let (mut identities, welcome) = token::redeem(voter, &token, proof, names, None).await?;
    let voters = welcome.members.into_iter().map(|it| Voter::from(it).listed());
    Ok(Credentials {
        identity: identities.swap_remove(0),
        authority: welcome.authority,
        voters: voters.collect(),
    })
}

/// Root on a voter's host can read the authority's key anyway. This is the way in when no admin has credentials left.
fn of_root(layout: &Layout) -> anyhow::Result<Credentials> {
    if !layout.roles().contains(&Role::ControlPlane) {
        return Err(Problems::one(
            "this host has no voter, so it takes a token to log in",
            "an admin gets the command for you from `rhumb operator invite`",
        ));
    }
    layout.require_rights()?;
    let voter = layout.configured(Role::ControlPlane)?;
    let file: control_plane::File =
        configuration::parse(&layout.config(Role::ControlPlane), "control-plane")?;
    let authority = Authority::load(&file.authority.context("this voter has no CA; use another one")?)?;
    let (own, key, now) = (Identity::load(&voter.identity)?, Renewal::begin()?, OffsetDateTime::now_utc());
    let name =
        as_name(&format!("root-{}", voter.host.node), None).context("the name of this host is too odd")?;
    let name = Name { role: Role::Operator, name, ..own.name().clone() };
    let certificate = authority.sign_request(&name, key.request(), OPERATOR_LIFE, now)?;
    let identity = key.finish_for(&name, own.trusted(), &certificate, now)?;
    Ok(Credentials { identity, authority: authority.certificate().to_owned(), voters: voter.voters })
}

/// The name of the user who runs this command, also under sudo.
pub fn user_name() -> NodeName {
    let name = context::sudo_user().map(|user| user.name).or_else(|| std::env::var("USER").ok());
    name.and_then(|name| as_name(&name, None)).unwrap_or_else(|| "admin".parse().expect("it is a name"))
}
