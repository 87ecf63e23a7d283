//! What voters learn about issuers: whether their keys can be fetched, and which rejected tokens are those of customers.
//!
//! Anybody can name an issuer, and at a public one anybody gets a signature. So a token is a customer's only if this edge
//! has accepted it before, or if it is signed, and matches a rule or has a subject that was let in before.

use super::{Issuers, issuer_of};
use crate::base::clock::Clock;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::TenantTable;
use jwt::Token;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use telemetry::dependency::{Service, Tries};
use telemetry::tally::Tally;
use types::{IssuerName, Principal};

/// A rejected token of a customer. Nothing may be granted by this.
pub(crate) struct RejectedToken {
    pub(crate) issuer: IssuerName,
    pub(crate) sender: Principal,
    /// `None` if the issuer is not to blame.
    pub(crate) failed: Option<Service>,
}

impl Issuers {
    pub(crate) fn recognize(&self, token: &str, refusal: &Refusal, clock: Clock) -> Option<RejectedToken> {
        let (issuer, sender) = self.accepted_before(token).or_else(|| self.signed(token, refusal, clock))?;
        let known = self.known.load_full()?;
        let exists = known.iter().any(|(it, _)| it.name == issuer);
        let failed = match refusal {
            Refusal::BadToken(_) | Refusal::UnknownSigner { .. } if exists => Some(Service::IssuerFitsTokens),
            Refusal::BadToken(_) | Refusal::NoMatchingRule => Some(Service::IssuerHasRules),
            Refusal::IssuerUnavailable => Some(Service::IssuerHasKeys),
            _ => None,
        };
        Some(RejectedToken { issuer, sender, failed })
    }

    fn accepted_before(&self, token: &str) -> Option<(IssuerName, Principal)> {
        let subject = self.verified.get(&blake3::hash(token.as_bytes()))?.subject;
        Some((
            subject.rule.as_ref()?.issuer.clone(),
            Principal { key: subject.key, subject: Some(subject.id) },
        ))
    }

    fn signed(&self, token: &str, refusal: &Refusal, clock: Clock) -> Option<(IssuerName, Principal)> {
        // Their signatures have just failed, and a forger must not have each checked twice.
        if matches!(refusal, Refusal::UnknownSigner { .. } | Refusal::IssuerUnavailable)
            || *refusal == jwt::BadToken::Signature.into()
        {
            return None;
        }
        let known = self.known.load_full()?;
        let token = Token::parse(token).ok()?;
        let mut with_url = known.iter().filter(|(issuer, _)| token.is_from(&issuer.url));
        let with_rule = with_url.find(|(issuer, _)| token.first_rule(&issuer.rules).is_some());
        let chosen = issuer_of(&known, &token)?;
        let (issuer, keys) =
            if token.is_for((&chosen.0).into()) { chosen } else { with_rule.unwrap_or(chosen) };
        let subject = token.claim("sub").as_str().map(|sub| jwt::subject_id(&issuer.url, sub));
        let by_rule = token.first_rule(&issuer.rules).map(|rule| rule.key);
        let key = by_rule.or_else(|| self.admitted.get(&subject?))?;
        keys.have_signed(&token, clock).then(|| (issuer.name.clone(), Principal { key, subject }))
    }

    pub(crate) fn report_health(&self, tally: &Mutex<Tally>, tenants: &TenantTable, clock: Clock) {
        for (issuer, keys) in self.known.load_full().unwrap_or_default().iter() {
            let Some(why) = keys.failure.load_full() else { continue };
            let service =
                if keys.are_missing(clock) { Service::IssuerHasKeys } else { Service::IssuerRenewsKeys };
            let hurt =
                BTreeSet::from_iter(issuer.rules.iter().filter_map(|rule| tenants.tenant_of_key(rule.key)));
            tally.lock().dependencies.add(
                service,
                issuer.name.as_str(),
                Tries::BAD,
                &Vec::from_iter(hurt),
                &why,
            );
        }
    }
}
