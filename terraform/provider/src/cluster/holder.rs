//! What a join token is for. With the secret, that decides the token.

use super::{Secret, parsed};
use crate::protocol::{Attribute, Diagnostic, Result, Type, Value};
use operator::join_token::{New, Terms};
use std::collections::BTreeSet;
use types::access::{self, Role};
use types::{NodeName, RegionName, ZoneName};

pub(super) struct Holder {
    pub(super) region: RegionName,
    zone: ZoneName,
    pub(super) host: Option<NodeName>,
    pub(super) roles: BTreeSet<Role>,
    serial: u64,
}

impl Holder {
    pub(super) fn attributes() -> [Attribute; 5] {
        [
            Attribute::required("region", Type::String, "Of its hosts."),
            Attribute::required("zone", Type::String, "Of its hosts."),
            Attribute::required(
                "roles",
                Type::set(Type::String),
                "Of `control-plane`, `edge`, `region-agent`, `dns`.",
            ),
            Attribute::optional("host", Type::String, "The name of its one host. Absent: it is for a group."),
            Attribute::optional(
                "serial",
                Type::Number,
                "Raise it for a new token, after a leak. Default: 0.",
            ),
        ]
    }

    /// `None` while a part is unknown.
    pub(super) fn read(object: &Value) -> Result<Option<Self>> {
        let (region, zone) = (parsed(object, "region", str::parse)?, parsed(object, "zone", str::parse)?);
        let host = parsed(object, "host", str::parse)?;
        let is_known = Self::attributes().iter().all(|it| object[it.name.as_str()].is_known());
        let Some((region, zone)) = region.zip(zone).filter(|_| is_known) else { return Ok(None) };
        let role = |name: &Value| name.as_str()?.parse().ok().filter(|role| Role::OF_HOSTS.contains(role));
        let roles: Option<BTreeSet<Role>> = object["roles"].items().iter().map(role).collect();
        let roles = roles.filter(|roles| !roles.is_empty()).ok_or_else(|| {
            Diagnostic::invalid("roles", "must be one or more of control-plane, edge, region-agent and dns")
        })?;
        if host.is_none() && roles.contains(&Role::ControlPlane) {
            return Err(Diagnostic::invalid("host", "the token of a voter must name its host"));
        }
        let serial = if object["serial"].is_null() { Some(0) } else { object["serial"].as_number() };
        let serial = serial.ok_or_else(|| Diagnostic::invalid("serial", "must be a whole number from 0"))?;
        Ok(Some(Self { region, zone, host, roles, serial }))
    }

    pub(super) fn token(&self, secret: &Secret) -> access::Secret {
        let Self { region, zone, serial, .. } = self;
        // By name, so that the order of the enum does not matter. No name has a space or a comma.
        let roles =
            Vec::from_iter(BTreeSet::from_iter(self.roles.iter().map(|role| role.as_str()))).join(",");
        let host = self.host.as_ref().map_or("", NodeName::as_str);
        secret.join_token(&format!("{region} {zone} {roles} {host} {serial}"))
    }

    pub(super) fn registration(&self, secret: &Secret, terms: Terms) -> New {
        let (region, zone, host) = (self.region.clone(), self.zone.clone(), self.host.clone());
        New { digest: self.token(secret).digest(), region, zone, host, roles: self.roles.clone(), terms }
    }
}

/// A year, for one host.
pub(super) const USUAL_TERMS: Terms =
    Terms { valid_seconds: 365 * 86_400, uses: 1, expire_after_seconds: None };
