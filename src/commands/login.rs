//! `rhumb login`: gets the credentials of an operator.

use crate::commands::context;
use crate::host::layout::Layout;
use crate::host::options::as_name;
use crate::token::{self, Offer, TokenOptions, Voters};
use anyhow::Context;
use clap::Args;
use client::VoterAddress;
use configuration::voter::Voter;
use identity::{Authority, Identity, Name, OPERATOR_LIFE, Renewal, Role};
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::failure::{Problems, TryLater};
use terminal::options::Output;
use terminal::{duration, say};
use time::OffsetDateTime;
use types::NodeName;
use types::access::join::Credentials as Proof;
use types::access::{Grant, Secret, Token};

#[derive(Debug, Args)]
pub struct Login {
    /// A voter of the cluster, or several with commas [default: this host's own, for root, without a token]
    #[arg(value_parser = token::voter_addresses)]
    voter: Option<Voters>,
    #[command(flatten)]
    token: TokenOptions,
    /// Where to save the credentials [default: ~/.config/rhumb/context.toml]
    #[arg(long, value_name = "FILE")]
    context: Option<PathBuf>,
    /// Keep trying for this long while no voter responds; then exit with 75
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    wait: Option<Duration>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    layout: Layout,
}

pub struct Credentials {
    pub identity: Identity,
    /// In PEM.
    authority: String,
    pub voters: Vec<VoterAddress>,
}

impl Login {
    pub async fn run(self) -> anyhow::Result<()> {
        let (name, path) = match &self.voter {
            Some(voters) => {
                let token = self.token.read()?;
                token::retry_for(self.wait, || self.with_token(voters, token)).await?
            }
            None => self.save(&root_credentials(&self.layout)?)?,
        };
        say!("you are operator {} of cluster {}; credentials in {}", name.name, name.cluster, path.display());
        let done = serde_json::json!({"operator": name.name, "cluster": name.cluster, "context": path});
        self.output.print(&done, String::new)
    }

    async fn with_token(&self, voters: &Voters, token: Token) -> anyhow::Result<(Name, PathBuf)> {
        let path = context::named_for_saving(self.context.clone())?;
        let (dir, id) = (path.with_extension("identity"), token.secret.digest().short());
        if std::fs::read_to_string(dir.join(USED_TOKEN)).is_ok_and(|used| used == id) {
            let cluster = context::connect(&path).await?;
            let own = cluster.operator().dialer().identity();
            return match operator::member::list(&cluster).await {
                Ok(_) => Ok((own.current().name().clone(), path)),
                Err(error @ operator::Error::Unavailable { .. }) if !own.current().is_revoked() => {
                    Err(TryLater(error.into()).into())
                }
                Err(error) => Err(error.into()),
            };
        }
        context::make_dir(&dir)?;
        let claim_file = dir.join(format!("claim-{id}"));
        let claim = token::claim(&claim_file)?;
        let offer = token::look(voters, &token, claim, self.wait.is_some()).await?;
        context::for_saving(self.context.clone(), Some(&offer.cluster))?;
        let saved = self.save(&redeem(offer, token, claim).await?)?;
        disk::write_atomically(&dir.join(USED_TOKEN), id, disk::Readers::Everybody)?;
        std::fs::remove_file(claim_file)?;
        Ok(saved)
    }

    fn save(&self, credentials: &Credentials) -> anyhow::Result<(Name, PathBuf)> {
        let name = credentials.identity.name();
        let path = context::for_saving(self.context.clone(), Some(&name.cluster))?;
        let _ = std::fs::remove_file(path.with_extension("identity").join(USED_TOKEN));
        credentials.save(&path).map(|()| (name.clone(), path))
    }
}

impl Credentials {
    pub fn save(&self, path: &Path) -> anyhow::Result<()> {
        context::save(path, &self.identity, &self.authority, self.voters.clone())
    }
}

/// Uses a token up.
pub async fn redeem(offer: Offer, token: Token, claim: Secret) -> anyhow::Result<Credentials> {
    let Grant::Operator { name, .. } = offer.grant else {
        return Err(Problems::one(
            format!("the token is for {}", offer.grant),
            "use it with `rhumb join` on that host",
        ));
    };
    let (names, (asked_at, asked)) = (vec![Name::invited(&offer.cluster, name)], offer.voter);
    let proof = Proof { token: token.secret, claim };
    let (mut identities, welcome) = token::redeem(&asked_at, &token, proof, names, None).await?;
    // This address is known to work from here.
    let voters = welcome.members.into_iter().map(|mut it| {
        if it.name == asked {
            it.address = asked_at.clone();
        }
        Voter::from(it).listed()
    });
    Ok(Credentials {
        identity: identities.swap_remove(0),
        authority: welcome.authority,
        voters: voters.collect(),
    })
}

/// Root on a voter's host can read the authority's key anyway. This is the way in when no admin has credentials left.
fn root_credentials(layout: &Layout) -> anyhow::Result<Credentials> {
    if !layout.roles().contains(&Role::ControlPlane) {
        return Err(Problems::one(
            "this host has no voter, so it takes a token to log in",
            "an admin gets the command for you from `rhumb access operator invite`",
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

/// Beside the certificate: the id of the token that it came from.
const USED_TOKEN: &str = "token";
