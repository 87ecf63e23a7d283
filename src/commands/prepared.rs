//! Tokens that are made before their cluster exists. Their directory has the CA and what each is for, but not their
//! secrets. The host that founds the cluster registers them.

use crate::host::found::external;
use anyhow::Context;
use disk::{Readers, files, write_atomically};
use identity::Authority;
use identity::trusted::pin_of;
use operator::invitation::{NewInvitation, Terms};
use operator::seed::Seed;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use terminal::failure::WrongUsage;
use time::OffsetDateTime;
use types::access::{Digest, Grant, Order, Role};

/// In the order in which they were made.
#[derive(Debug, Default)]
pub struct Prepared(pub Vec<Order>);

impl Prepared {
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let read = || anyhow::Ok(serde_json::from_str(&files::read_text(&path, BYTES_MAX)?)?);
        let orders = if path.exists() { read() } else { Ok(Vec::new()) };
        Ok(Self(orders.with_context(|| format!("cannot read {}", path.display()))?))
    }

    /// Creates the directory and the CA if necessary.
    pub fn add(dir: &Path, terms: Terms) -> anyhow::Result<NewInvitation> {
        if matches!(&terms.grant, Grant::Host { name: None, roles, .. } if roles.contains(&Role::ControlPlane))
        {
            return Err(WrongUsage(
                "--offline: the token of a voter must name its host; give --host".to_owned(),
            )
            .into());
        }
        if terms.lasts.as_secs() > LASTS_SECONDS_MAX {
            return Err(WrongUsage("--for: must be at most 366d".to_owned()).into());
        }
        Self::put(dir, |pin| {
            let new = NewInvitation::new(pin, terms, &Seed::new()?);
            Ok((new.order(), new))
        })
    }

    /// Adds an order, in place of one for the same holder. `make` gets the pin of the CA.
    pub fn put<T>(dir: &Path, make: impl FnOnce(Digest) -> anyhow::Result<(Order, T)>) -> anyhow::Result<T> {
        let opened = std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .and_then(|()| std::fs::File::open(dir));
        // Provisioners make several at a time.
        let _lock = opened
            .and_then(|dir| dir.lock().map(|()| dir))
            .with_context(|| format!("cannot use {}", dir.display()))?;
        Authority::open(dir, "rhumb", OffsetDateTime::now_utc())?;
        let pin = pin_of(external(dir)?.certificate()).context("the CA is malformed")?;
        let ((order, new), Self(mut orders)) = (make(pin)?, Self::read(dir)?);
        match orders.iter_mut().find(|it| is_same(it, &order)) {
            Some(earlier) => *earlier = order,
            None => orders.push(order),
        }
        let path = dir.join(FILE);
        let written = write_atomically(&path, serde_json::to_string_pretty(&orders)?, Readers::Owner);
        written.with_context(|| format!("cannot write {}", path.display())).map(|()| new)
    }

    pub fn grants(&self) -> impl Iterator<Item = (Digest, &Grant)> {
        self.0.iter().filter_map(|order| {
            if let Order::Invite { digest, grant, .. } = order { Some((*digest, grant)) } else { None }
        })
    }

    /// The first one founds the cluster.
    pub fn voters(&self) -> impl Iterator<Item = (Digest, &Grant)> {
        self.grants().filter(
            |(_, grant)| matches!(grant, Grant::Host { roles, .. } if roles.contains(&Role::ControlPlane)),
        )
    }
}

/// Whether both are for the same host, operator or program.
fn is_same(one: &Order, other: &Order) -> bool {
    let grants = match (one, other) {
        (Order::Invite { grant, .. }, Order::Invite { grant: other, .. }) => (grant, other),
        (Order::CreateApiToken { name, .. }, Order::CreateApiToken { name: other, .. }) => {
            return name == other;
        }
        _ => return false,
    };
    match grants {
        (Grant::Operator { name, .. }, Grant::Operator { name: other, .. }) => name == other,
        (Grant::Host { region, name, .. }, Grant::Host { region: its_region, name: other, .. }) => {
            name.is_some() && (region, name) == (its_region, other)
        }
        _ => false,
    }
}

const FILE: &str = "tokens.json";
const BYTES_MAX: u64 = 4 << 20;
/// As voters allow it.
const LASTS_SECONDS_MAX: u64 = 366 * 86_400;
