//! Rules for issuers.

use super::after::After;
use super::domains::{NOT_CERTIFICATES, are_certificates};
use crate::check::Faults;
use jwt::{Audience, KeySet, secure_url};
use types::intent::{Issuer, Kind, Reason, Resource, ResourceId, Rule};

pub(super) fn check(faults: &mut Faults, after: &After<'_>, issuer: &Issuer) {
    let id = ResourceId::Issuer(issuer.name.clone());
    let subject = id.to_string();
    if issuer.rules.len() > RULES_MAX {
        return faults.add(&subject, "rules", Reason::TooMany { most: RULES_MAX as u64 });
    }
    let own = [
        text("url", &issuer.url),
        text("audience", &issuer.audience),
        issuer.audience_claim.as_ref().and_then(|claim| text("audience_claim", claim)),
        keys(issuer),
        ca(issuer),
        twin(after, issuer),
    ];
    for (field, text) in own.into_iter().flatten() {
        faults.add(&subject, field, Reason::Malformed { text });
    }
    let before = after.state.get(&id).and_then(|stored| as_issuer(&stored.resource));
    for (at, rule) in issuer.rules.iter().enumerate() {
        if let Some((field, text)) = fault_of(rule, &issuer.rules[..at]) {
            faults.add(&subject, &format!("rules[{at}].{field}"), Reason::Malformed { text });
        }
        // The rule of a key that has been revoked since rejects its tokens, and must not block other changes.
        let is_new = !before.is_some_and(|before| before.rules.iter().any(|it| it.key == rule.key));
        let key = ResourceId::Key(rule.key);
        if is_new && after.get(&key).is_none() {
            faults.add(&subject, &format!("rules[{at}].key"), Reason::Unknown { id: key.to_string() });
        }
    }
}

type Problem = Option<(&'static str, String)>;

fn text(field: &'static str, text: &str) -> Problem {
    let is_plain =
        (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.trim() == text && !text.contains(char::is_control);
    (!is_plain).then(|| {
        (field, format!("must be one line of 1 to {TEXT_BYTES_MAX} bytes, without spaces around it"))
    })
}

fn keys(issuer: &Issuer) -> Problem {
    let fetched = |field, url: &str| {
        let is_usable =
            secure_url(url).is_some_and(|url| url.username().is_empty() && url.password().is_none());
        (!is_usable).then(|| (field, "must be a URL with https, and without a password".to_owned()))
    };
    match (&issuer.jwks, &issuer.jwks_url) {
        (Some(_), Some(_)) => Some(("jwks_url", "cannot be combined with `jwks`".to_owned())),
        (Some(jwks), None) if jwks.len() > JWKS_BYTES_MAX => {
            Some(("jwks", "is larger than 64 KiB".to_owned()))
        }
        (Some(jwks), None) => Some(("jwks", KeySet::parse(jwks).err()?.to_string())),
        (None, Some(url)) => text("jwks_url", url).or_else(|| fetched("jwks_url", url)),
        (None, None) if issuer.url.contains("/.well-known/") => {
            Some(("url", "must be the `iss` of its tokens, without /.well-known/".to_owned()))
        }
        (None, None) => fetched("url", &issuer.url),
    }
}

fn ca(issuer: &Issuer) -> Problem {
    (!are_certificates(issuer.ca.as_ref()?)).then(|| ("ca", NOT_CERTIFICATES.to_owned()))
}

/// Only one of two such issuers would ever be asked.
fn twin(after: &After<'_>, issuer: &Issuer) -> Problem {
    let stored = after.state.by_kind(Kind::Issuer).filter_map(|stored| after.get(&stored.resource.id()));
    let mut all = stored.chain(after.written.values().flatten().copied()).filter_map(as_issuer);
    let twin = all
        .find(|it| it.name != issuer.name && it.url == issuer.url && Audience::from(*it) == issuer.into())?;
    Some(("audience", format!("is that of issuer/{}, which has the same url", twin.name)))
}

fn fault_of(rule: &Rule, earlier: &[Rule]) -> Problem {
    if earlier.iter().any(|it| it.claim == rule.claim && it.has == rule.has) {
        return Some(("has", "is the same as in an earlier rule, so this one would never apply".to_owned()));
    }
    if rule.subject_limits.budget_per_month.is_some() || rule.subject_limits.extra_budget.is_some() {
        let text = "cannot be counted for each subject; give the key a budget";
        return Some(("subject_limits.budget_per_month", text.to_owned()));
    }
    text("claim", &rule.claim).or_else(|| text("has", &rule.has))
}

fn as_issuer(resource: &Resource) -> Option<&Issuer> {
    if let Resource::Issuer(issuer) = resource { Some(issuer) } else { None }
}

/// An edge tries them in order, once for each token.
const RULES_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 512;
const JWKS_BYTES_MAX: usize = 64 << 10;
