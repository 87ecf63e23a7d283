//! The issuers that this edge knows, and the tokens that it has verified.
//!
//! A signature takes as long as a whole request, so a token is remembered by its hash. It is verified again once any issuer
//! or its [`keys`] have changed.

pub(crate) mod health;
mod keys;

use crate::base::clock::Clock;
use crate::base::metrics::Metrics;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::subject::{Debts, Subject};
use arc_swap::ArcSwapOption;
use client::{Changed, Event, Snapshot};
use jwt::{BadToken, Token};
use keys::{Fetcher, Keys};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::Notify;
use types::intent::{Issuer, Kind, Limits, Resource, RuleName};
use types::{KeyId, SubjectId, UnixMs};

pub(crate) struct Issuers {
    /// `None` until there is a tenant table.
    known: ArcSwapOption<Vec<(Issuer, Arc<Keys>)>>,
    changed: Notify,
    fetcher: Arc<Fetcher>,
    verified: Cache<blake3::Hash, Verified>,
    /// Some of those with their text, because to compare a token takes a tenth of the time to hash it.
    recent: Vec<ArcSwapOption<(Box<str>, Verified)>>,
    debts: Cache<(KeyId, SubjectId), Arc<Debts>>,
    /// The key as which each subject was last let in, so that its rejection is not taken for a stranger's.
    admitted: Cache<SubjectId, KeyId>,
}

#[derive(Clone)]
struct Verified {
    subject: Arc<Subject>,
    ends: UnixMs,
    epoch: u64,
}

impl Issuers {
    pub(crate) fn new(directory: PathBuf, metrics: Arc<Metrics>) -> Self {
        Self {
            known: ArcSwapOption::empty(),
            changed: Notify::new(),
            fetcher: Arc::new(Fetcher::new(directory, metrics)),
            verified: Cache::builder().max_capacity(TOKENS_MAX).time_to_live(REMEMBERED_MAX).build(),
            recent: (0..RECENT).map(|_| ArcSwapOption::empty()).collect(),
            admitted: Cache::builder().max_capacity(TOKENS_MAX).time_to_live(DAY).build(),
            // The default policy might never admit a new subject, which would then have no limits.
            debts: Cache::builder()
                .max_capacity(TOKENS_MAX)
                .eviction_policy(EvictionPolicy::lru())
                .time_to_idle(DAY + REMEMBERED_MAX)
                .build(),
        }
    }

    /// Reads small files.
    pub(crate) fn follow(&self, snapshot: &Snapshot, changed: Changed<'_>) {
        let is_about_issuer = |event: &Event| match event {
            Event::Put(stored) => stored.resource.kind() == Kind::Issuer,
            Event::Delete(id) => id.kind() == Kind::Issuer,
        };
        let before = self.known.load_full();
        if before.is_some()
            && matches!(changed, Changed::These(events) if !events.iter().any(is_about_issuer))
        {
            return;
        }
        let mut all_keys =
            Vec::from_iter(before.iter().flat_map(|before| before.iter().map(|(_, keys)| keys.clone())));
        let mut known = Vec::new();
        for stored in snapshot.resources() {
            let Resource::Issuer(issuer) = &stored.resource else { continue };
            let keys = all_keys.iter().find(|keys| keys.are_of(issuer)).cloned();
            let keys = keys.unwrap_or_else(|| Arc::new(Keys::open(issuer, self.fetcher.clone())));
            keys.note_issuer(stored.created_unix_ms);
            all_keys.push(keys.clone());
            known.push(((**issuer).clone(), keys));
        }
        let is_gone = |keys: &&Arc<Keys>| !known.iter().any(|(_, kept)| Arc::ptr_eq(keys, kept));
        all_keys.iter().filter(is_gone).for_each(|keys| keys.forget());
        self.known.store(Some(Arc::new(known)));
        self.fetcher.epoch.fetch_add(1, SeqCst);
        self.changed.notify_one();
    }

    /// Keeps the keys of all issuers current. Never returns.
    pub(crate) async fn keep_fetching(self: Arc<Self>, clock: Clock) {
        loop {
            for (_, keys) in self.known.load_full().iter().flat_map(|known| known.iter()) {
                keys.fetch_if_due(clock);
            }
            let _ = tokio::time::timeout(RETRY_EVERY, self.changed.notified()).await;
        }
    }

    pub(crate) async fn subject(&self, token: &str, clock: Clock) -> Result<Arc<Subject>, Refusal> {
        // The epoch is read first, so that a change during the verification outdates its result.
        let epoch = self.fetcher.epoch.load(SeqCst);
        let is_valid = |it: &Verified| it.epoch == epoch && clock.wall() < it.ends;
        // A token ends with its signature, which is as good as random.
        let place = token.bytes().rev().take(4).fold(0, |sum, byte| sum * 61 + usize::from(byte)) % RECENT;
        if let Some((text, verified)) = self.recent[place].load().as_deref()
            && is_same(text, token)
            && is_valid(verified)
        {
            return Ok(verified.subject.clone());
        }
        let hash = blake3::hash(token.as_bytes());
        if let Some(verified) = self.verified.get(&hash).filter(is_valid) {
            self.recent[place].store(Some(Arc::new((token.into(), verified.clone()))));
            return Ok(verified.subject);
        }
        let (subject, ends) = Box::pin(self.verify(token, clock)).await?;
        self.admitted.insert(subject.id, subject.key);
        self.verified.insert(hash, Verified { subject: subject.clone(), ends, epoch });
        Ok(subject)
    }

    async fn verify(&self, token: &str, clock: Clock) -> Result<(Arc<Subject>, UnixMs), Refusal> {
        let known = self.known.load_full().ok_or(Refusal::NotReady { missing: "tenant table" })?;
        let token = Token::parse(token)?;
        let (issuer, keys) = issuer_of(&known, &token).ok_or(BadToken::Claim("iss"))?;
        let valid = token.check(&issuer.url, issuer.into(), clock.wall())?;
        keys.check(&token, clock).await?;
        let rule = token.first_rule(&issuer.rules).ok_or(Refusal::NoMatchingRule)?;
        let name = RuleName { issuer: issuer.name.clone(), claim: rule.claim.clone(), has: rule.has.clone() };
        Ok((self.limited(valid.subject, rule.key, rule.subject_limits, Some(name)), valid.ends))
    }

    /// A subject that was verified earlier, with the limits that its rule has now. Fails if the rule is gone, or stands
    /// for another key.
    pub(crate) fn current(&self, subject: &Arc<Subject>) -> Result<Arc<Subject>, Refusal> {
        let Some(name) = &subject.rule else { return Ok(subject.clone()) };
        let limits = self.limits_of_rule(name, subject.key)?;
        Ok(self.limited(subject.id, subject.key, limits, Some(name.clone())))
    }

    /// The subjects that an operator may mean: the text is a hash, or the `sub` at any issuer.
    pub(crate) fn subjects_named(&self, text: &str) -> Vec<SubjectId> {
        let known = self.known.load_full().unwrap_or_default();
        known.iter().map(|(issuer, _)| jwt::subject_id(&issuer.url, text)).chain(text.parse()).collect()
    }

    /// Whether a rule is gone, or stands for another key.
    pub(crate) fn has_removed(&self, name: &RuleName, key: KeyId) -> bool {
        self.limits_of_rule(name, key) == Err(Refusal::NoMatchingRule)
    }

    fn limits_of_rule(&self, name: &RuleName, key: KeyId) -> Result<Limits, Refusal> {
        let known = self.known.load_full().ok_or(Refusal::NotReady { missing: "tenant table" })?;
        let issuer = known.iter().find(|(issuer, _)| issuer.name == name.issuer);
        let mut rules = issuer.into_iter().flat_map(|(issuer, _)| &issuer.rules);
        let rule = rules.find(|rule| rule.claim == name.claim && rule.has == name.has && rule.key == key);
        Ok(rule.ok_or(Refusal::NoMatchingRule)?.subject_limits)
    }

    pub(crate) fn limited(
        &self,
        id: SubjectId,
        key: KeyId,
        limits: Limits,
        rule: Option<RuleName>,
    ) -> Arc<Subject> {
        let used = (!limits.is_empty()).then(|| self.debts.get_with((key, id), Arc::default));
        Arc::new(Subject { id, key, limits, rule, used })
    }
}

/// Several issuers may have the same URL, each with an audience of its own.
fn issuer_of<'a>(known: &'a [(Issuer, Arc<Keys>)], token: &Token<'_>) -> Option<&'a (Issuer, Arc<Keys>)> {
    let with_url = || known.iter().filter(|(issuer, _)| token.is_from(&issuer.url));
    with_url().find(|(issuer, _)| token.is_for(issuer.into())).or_else(|| with_url().next())
}

/// Its time does not tell where they differ. `subtle` hides each byte from the optimiser, and takes 60 times as long.
fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len()
        && one.bytes().zip(other.bytes()).fold(0, |bits, (one, other)| bits | (one ^ other)) == 0
}

const RECENT: usize = 1024;
/// With their subjects, they take about 130 MB.
const TOKENS_MAX: u64 = 200_000;
const REMEMBERED_MAX: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// While an issuer is down, its new tokens may be rejected, so it is asked often.
const RETRY_EVERY: Duration = Duration::from_secs(5);
