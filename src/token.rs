//! Exchanges a token for certificates. Hosts do it in `rhumb join`, and operators in `rhumb login`.

use anyhow::{Context, bail};
use clap::Args;
use client::join;
use disk::files;
use identity::{Identity, Name, Renewal, Role, Trusted};
use std::io::{IsTerminal, Write};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use terminal::failure::{Problems, WrongUsage};
use time::OffsetDateTime;
use types::access::join::{Answer, Applicant, Application, Credentials, Question, Welcome, port};
use types::access::{Grant, Secret, Token};
use types::{BadHostPort, HostPort};

#[derive(Debug, Args)]
pub struct TokenOptions {
    /// The token [default: asked for]
    token: Option<String>,
    /// File with the token, which process lists do not show; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
}

/// What a token is good for.
pub struct Offer {
    pub cluster: String,
    pub grant: Grant,
    pub is_for_group: bool,
    /// The address of this host that leads to the voter.
    pub own_address: IpAddr,
}

impl TokenOptions {
    pub fn read(&self) -> anyhow::Result<Token> {
        let text = match (&self.token, &self.token_file) {
            (Some(token), _) => token.clone(),
            (None, Some(path)) => files::read_text(path, FILE_BYTES_MAX)
                .with_context(|| format!("cannot read {}", path.display()))?,
            (None, None) if std::io::stdin().is_terminal() => {
                let _ = write!(std::io::stderr(), "Token: ");
                std::io::stdin().lines().next().transpose()?.unwrap_or_default()
            }
            (None, None) => {
                return Err(WrongUsage("give the token, or a file with --token-file".to_owned()).into());
            }
        };
        text.parse::<Token>().map_err(|bad| WrongUsage(bad.to_string()).into())
    }
}

/// Asks what a token is good for, and checks this host's clock. Uses nothing up.
pub async fn look(voter: &HostPort, token: &Token, claim: Secret) -> anyhow::Result<Offer> {
    let answered =
        join::ask(voter, token.pin, &Question::Look(Credentials { token: token.secret, claim })).await?;
    let Answer::Offer { cluster, grant, is_for_group } = answered.answer else { bail!(UNEXPECTED) };
    if let Some(offset) = operator::status::clock_offset(answered.clock_ahead_ms) {
        return Err(Problems::one(
            format!("the clock of this host is {offset} that of {voter}, so certificates would be rejected"),
            "correct the clock that is wrong, for example with `timedatectl set-ntp true`, and run this command again",
        ));
    }
    Ok(Offer { cluster, grant, is_for_group, own_address: answered.own_address })
}

/// Uses the token up. The private keys never leave this host.
pub async fn redeem(
    voter: &HostPort,
    token: &Token,
    credentials: Credentials,
    names: Vec<Name>,
    host: Option<Applicant>,
) -> anyhow::Result<(Vec<Identity>, Welcome)> {
    let keys = names.iter().map(|_| Renewal::begin()).collect::<Result<Vec<_>, _>>()?;
    let requests = names.iter().zip(&keys).map(|(name, key)| (name.role, key.request().to_owned())).collect();
    let question = Question::Join(Application { credentials, requests, host });
    let Answer::Welcome(welcome) = join::ask(voter, token.pin, &question).await?.answer else {
        bail!(UNEXPECTED)
    };
    let trusted = Arc::new(Trusted::new(&welcome.authority, welcome.trust.clone())?);
    let identity = |(name, key): (&Name, &Renewal)| {
        let certificate = welcome.certificates.get(&name.role).context(UNEXPECTED)?;
        anyhow::Ok(key.finish_for(name, &trusted, certificate, OffsetDateTime::now_utc())?)
    };
    Ok((names.iter().zip(&keys).map(identity).collect::<Result<_, _>>()?, welcome))
}

pub fn voter_address(text: &str) -> Result<HostPort, BadHostPort> {
    text.parse()
        .or_else(|bad| HostPort::of(text.trim_matches(['[', ']']), port(Role::ControlPlane)).ok_or(bad))
}

pub fn random_secret() -> anyhow::Result<Secret> {
    let mut secret = Secret([0; 16]);
    getrandom::fill(&mut secret.0).context("cannot get random bytes from the operating system")?;
    Ok(secret)
}

const UNEXPECTED: &str = "the voter sent an unexpected response; it may run another release";
const FILE_BYTES_MAX: u64 = 4 << 10;
