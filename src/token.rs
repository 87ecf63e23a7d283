//! Exchanges a token for certificates. Hosts do it in `rhumb join`, and operators in `rhumb login`.

use crate::host::receipt::machine;
use anyhow::{Context, bail};
use clap::Args;
use client::join::{self, JoinError};
use disk::{Readers, files, write_atomically};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use identity::{Identity, Name, Renewal, Role, Trusted};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use terminal::failure::{Problems, TryLater, WrongUsage};
use terminal::say;
use time::OffsetDateTime;
use types::access::join::{
    Applicant, Application, Credentials, Outcome, Question, Surroundings, Welcome, port,
};
use types::access::{Digest, Grant, Secret, Token};
use types::{BadHostPort, HostPort, NodeKey};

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
    /// The address and the name of the voter that was asked.
    pub voter: (HostPort, NodeKey),
    pub cluster: String,
    pub grant: Grant,
    pub is_for_group: bool,
    /// The address of this host that leads to the voter.
    pub own_address: IpAddr,
    pub surroundings: Surroundings,
}

/// Some addresses of voters, of which one is enough.
#[derive(Debug, Clone)]
pub struct Voters(pub Vec<HostPort>);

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

/// Asks what a token is good for, and checks this host's clock. Uses nothing up. A caller that `retries` has its own limit.
pub async fn look(
    Voters(voters): &Voters,
    token: &Token,
    claim: Secret,
    retries: bool,
) -> anyhow::Result<Offer> {
    let question = Question::Look(Credentials { token: token.secret, claim });
    let ask = async |voter| {
        if retries {
            (voter, join::ask_once(voter, token.pin, &question).await)
        } else {
            (voter, join::ask(voter, token.pin, &question).await)
        }
    };
    let (mut asked, mut errors) = (FuturesUnordered::from_iter(voters.iter().map(ask)), Vec::new());
    let (voter, answered) = loop {
        match asked.next().await {
            Some((voter, Ok(answered))) => break (voter, answered),
            Some((_, Err(error))) => errors.push(error),
            None => {
                let weight = |error: &JoinError| match error {
                    JoinError::Refused(_) => 3,
                    JoinError::Unavailable(_) => 2,
                    other => u8::from(other.may_pass()),
                };
                return Err(failed(errors.into_iter().max_by_key(weight).context("give a voter")?));
            }
        }
    };
    let Outcome::Offer { cluster, grant, is_for_group, surroundings } = answered.outcome else {
        bail!(UNEXPECTED)
    };
    if let Some(offset) = operator::status::clock_offset(answered.clock_ahead_ms) {
        // After a boot, it may not be synchronised yet.
        return Err(TryLater(Problems::one(
            format!("the clock of this host is {offset} that of {voter}, so certificates would be rejected"),
            "correct the clock that is wrong, for example with `timedatectl set-ntp true`, and run this command again",
        )).into());
    }
    let (voter, surroundings) = ((voter.clone(), answered.voter.host()), surroundings.unwrap_or_default());
    Ok(Offer { voter, cluster, grant, is_for_group, own_address: answered.own_address, surroundings })
}

/// Repeats an attempt that may succeed later, for up to `wait`.
pub async fn retry_for<T>(
    wait: Option<Duration>,
    attempt: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (began, mut told) = (Instant::now(), BTreeSet::new());
    loop {
        match attempt().await {
            Err(error) if error.is::<TryLater>() && wait.is_some_and(|wait| began.elapsed() < wait) => {
                if told.len() < TOLD_MAX && told.insert(error.to_string()) {
                    say!("waiting: {error}");
                }
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

pub fn failed(error: JoinError) -> anyhow::Error {
    if error.may_pass() { TryLater(error.into()).into() } else { error.into() }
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
    let Outcome::Welcome(welcome) = join::ask(voter, token.pin, &question).await.map_err(failed)?.outcome
    else {
        bail!(UNEXPECTED)
    };
    let trusted = Arc::new(Trusted::new(&welcome.authority, welcome.trust.clone())?);
    let identity = |(name, key): (&Name, &Renewal)| {
        let certificate = welcome.certificates.get(&name.role).context(UNEXPECTED)?;
        anyhow::Ok(key.finish_for(name, &trusted, certificate, OffsetDateTime::now_utc())?)
    };
    Ok((names.iter().zip(&keys).map(identity).collect::<Result<_, _>>()?, welcome))
}

pub fn voter_addresses(text: &str) -> Result<Voters, BadHostPort> {
    let address = |text: &str| {
        text.parse().or_else(|bad| {
            HostPort::from_parts(text.trim_matches(['[', ']']), port(Role::ControlPlane)).ok_or(bad)
        })
    };
    text.split(',').map(str::trim).map(address).collect::<Result<_, _>>().map(Voters)
}

/// Stays at `path` until the token has been used, so that the same command can complete what was interrupted. A copy of
/// this host's disk gets another claim from it.
pub fn claim(path: &Path) -> anyhow::Result<Secret> {
    let kept = std::fs::read(path).ok().and_then(|bytes| bytes.try_into().ok());
    let Secret(secret) = kept.map(Secret).map_or_else(random_secret, Ok)?;
    write_atomically(path, secret, Readers::Owner)
        .with_context(|| format!("cannot write {}", path.display()))?;
    let Digest(bound) = Digest::from_content(&[&secret[..], machine().as_bytes()].concat());
    Ok(Secret(std::array::from_fn(|at| bound[at])))
}

pub fn random_secret() -> anyhow::Result<Secret> {
    let mut secret = Secret([0; 16]);
    getrandom::fill(&mut secret.0).context("cannot get random bytes from the operating system")?;
    Ok(secret)
}

const UNEXPECTED: &str = "the voter sent an unexpected response; it may run another release";
const FILE_BYTES_MAX: u64 = 4 << 10;
const PAUSE: Duration = Duration::from_secs(1);
const TOLD_MAX: usize = 10;
