//! Blames each crash on one tenant of those that were there, and suspends the narrowest thing that explains its crashes.
//!
//! | What is suspended | After this many crashes in ten minutes |
//! |---|---|
//! | an adapter | two; four if it has served, so that a prompt is the likelier cause |
//! | a tenant's adapters that have not served | four, with any of its adapters |
//! | a tenant's use of a version | four; eight if it completes requests in between |
//! | a version | with three tenants, or twice with Rhumb's own requests. Then a tenant must have half of its crashes |
//!
//! Edges share their witnesses, so all come to the same result.

use super::rivals::Rival;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::crashes::{
    CrashReports, CrashWitness, RequestSource, Suspension, SuspensionFilter, SuspensionKind, WITNESSES_MAX,
};
use types::{ModelName, ModelVersion, Monotonic, NodeKey, TenantName};

#[derive(Debug, Default)]
pub struct CrashLog {
    /// Each with the time at which it is forgotten. The time of a crash may lie before the start of this edge's clock.
    own: Vec<(Monotonic, CrashWitness)>,
    of_others: Vec<(Monotonic, CrashWitness)>,
    /// The crashes that an operator has dismissed. Other edges may still tell of them.
    lifted: Vec<CrashId>,
    /// If so, the suspension of a tenant would protect nobody.
    has_one_tenant: bool,
    /// These two follow from the others.
    crashes: Vec<Crash>,
    suspended: BTreeMap<Suspect, Vec<CrashId>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct CrashId {
    node: NodeKey,
    exit: Option<u64>,
    expires: Monotonic,
}

#[derive(Debug)]
struct Crash {
    id: CrashId,
    /// The witnesses of the likeliest tenant, or of several that nothing tells apart.
    blamed: Vec<CrashWitness>,
    /// That is certain enough to suspend a tenant.
    is_clear: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect {
    Adapter(TenantName, ModelName),
    UntriedAdapters(TenantName),
    Tenant(TenantName, ModelVersion),
    Version(ModelVersion),
}

impl CrashLog {
    pub fn is_empty(&self) -> bool {
        self.crashes.is_empty()
    }

    pub fn add(&mut self, mut witness: CrashWitness, at: Monotonic) {
        let id = CrashId::new(&witness, at + REMEMBERED_FOR);
        witness.has_served |= self.own.iter().any(|(_, it)| it.source == witness.source && it.has_served);
        let is_same =
            |it: &CrashWitness| it.source == witness.source && request_id(it) == request_id(&witness);
        match self.own.iter_mut().find(|(expires, it)| id.is(it, *expires) && is_same(it)) {
            Some((_, known)) if witness.request.is_some() => known.request = witness.request,
            Some((_, known)) if witness.was_last => known.was_last = true,
            Some(_) => return,
            None => self.own.insert(0, (id.expires, witness)),
        }
        if self.own.len() > WITNESSES_MAX {
            self.own.remove(self.least_needed());
        }
        self.judge();
    }

    /// The index of the own witness to forget: the least likely request of the tenant with the most at one crash, or else
    /// the oldest. So the many requests of a bystander do not push the crashes of a culprit out.
    fn least_needed(&self) -> usize {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (index, (expires, it)) in self.own.iter().enumerate() {
            if let Some(request) = it.request {
                let crash = self.crashes.iter().position(|crash| crash.id.is(it, *expires));
                let rank = (request.is_rejected, request.points, request.was_last_at_first_crash);
                groups.entry((crash, &it.source.tenant)).or_default().push((rank, index));
            }
        }
        let largest = groups.into_values().filter(|group| group.len() > 1).max_by_key(Vec::len);
        largest.into_iter().flatten().min().map_or(self.own.len() - 1, |(_, index)| index)
    }

    /// Records that a client's request was completed. An adapter that does so for the first time was only a bystander.
    pub fn note_served(&mut self, source: &RequestSource) {
        if self.own.iter().any(|(_, it)| it.source == *source && !it.has_served) {
            self.own.retain(|(_, it)| it.source != *source || !has_untried_adapter(it) || it.was_last);
            for (_, witness) in &mut self.own {
                witness.has_served |= witness.source == *source;
            }
            self.judge();
        }
    }

    /// Records that a request which was at this crash has been completed after all.
    pub fn note_survived(&mut self, request: u64, witness: &CrashWitness, at: Monotonic) {
        let id = CrashId::new(witness, at + REMEMBERED_FOR);
        let before = self.own.len();
        self.own.retain(|(expires, it)| match request_id(it) {
            Some(other) => other != request,
            None => !id.is(it, *expires) || it.source != witness.source || it.was_last != witness.was_last,
        });
        if self.own.len() < before {
            self.judge();
        }
    }

    /// Forgets what is too old. Call it each second.
    pub fn tend(&mut self, has_one_tenant: bool, now: Monotonic) {
        self.has_one_tenant = has_one_tenant;
        self.own.retain(|(expires, _)| now < *expires);
        self.of_others.retain(|(expires, _)| now < *expires);
        self.lifted.retain(|it| now < it.expires + RELAYED_WITHIN);
        self.judge();
    }

    pub fn report(&self, now: Monotonic) -> CrashReports {
        let age = |expires: &Monotonic| REMEMBERED_FOR.saturating_sub(expires.since(now)).as_millis() as u32;
        self.own.iter().map(|(expires, witness)| (age(expires), witness.clone())).collect()
    }

    /// Takes the reports of all other edges.
    pub fn briefed(&mut self, reports: CrashReports, now: Monotonic) {
        let expiry = |age_ms: u32| now + REMEMBERED_FOR.saturating_sub(Duration::from_millis(age_ms.into()));
        let mut told =
            Vec::from_iter(reports.into_iter().take(WITNESSES_MAX).map(|(age_ms, it)| (expiry(age_ms), it)));
        // A suspension outlasts the edge that has seen its crashes.
        for id in self.suspended.values().flatten() {
            if !told.iter().any(|(expires, it)| id.is(it, *expires)) {
                told.extend(self.of_others.extract_if(.., |(expires, it)| id.is(it, *expires)));
            }
        }
        self.of_others = told;
        self.drop_lifted();
    }

    /// Why requests of this source must not reach an engine. `is_untried` is for its adapter, at this edge.
    pub fn suspension(&self, source: &RequestSource, is_untried: bool) -> Option<SuspensionKind> {
        let tenant = source.tenant.as_ref()?;
        let is_untried = is_untried && !source.adapter.as_ref().is_some_and(|it| self.has_served(it));
        let suspects = [
            source.adapter.clone().map(|adapter| Suspect::Adapter(tenant.clone(), adapter)),
            is_untried.then(|| Suspect::UntriedAdapters(tenant.clone())),
            Some(Suspect::Tenant(tenant.clone(), source.version)),
        ];
        let applies = |suspect: &&Suspect| {
            // An adapter that has served may crash only a bad version of its base.
            self.suspended
                .get(suspect)
                .is_some_and(|crashes| is_untried || self.has_hit(crashes, source.version))
        };
        suspects.iter().flatten().find(applies).map(Suspect::kind)
    }

    /// Whether a crash tells that the adapter has served a client, which a new edge cannot know itself. A witness that was
    /// not the last may only have the benefit of the doubt.
    pub fn has_served(&self, adapter: &ModelName) -> bool {
        let mut blamed = self.crashes.iter().flat_map(|crash| &crash.blamed);
        blamed.any(|it| it.has_served && it.was_last && it.source.adapter.as_ref() == Some(adapter))
    }

    /// Whether one of these crashes was of an engine with this version.
    fn has_hit(&self, crashes: &[CrashId], version: ModelVersion) -> bool {
        let named = self.crashes.iter().filter(|crash| crashes.contains(&crash.id));
        named.flat_map(|crash| &crash.blamed).any(|witness| witness.source.version == version)
    }

    pub fn blames_version(&self, version: ModelVersion) -> bool {
        self.suspended.contains_key(&Suspect::Version(version))
    }

    /// How well another tenant explains this crash.
    pub fn rival(&self, witness: &CrashWitness, at: Monotonic) -> Rival {
        let Some(crash) = self.crashes.iter().find(|it| it.id.is(witness, at + REMEMBERED_FOR)) else {
            return Rival::None;
        };
        let present =
            self.own.iter().chain(&self.of_others).filter(|(expires, it)| crash.id.is(it, *expires));
        let rival = Rival::among(witness, present.map(|(_, it)| it));
        // A culprit that is not retried is at only one crash.
        let blames_others = crash.blamed.iter().all(|it| it.source.tenant != witness.source.tenant);
        if rival == Rival::None && blames_others { Rival::Likelier } else { rival }
    }

    /// How many crashes count towards the suspension of this tenant's untried adapters.
    pub fn adapter_crashes(&self, tenant: &TenantName) -> usize {
        let suspect = Suspect::UntriedAdapters(tenant.clone());
        let counts = |crash: &&Crash| {
            crash.blamed.iter().any(|it| Suspect::all_behind(it, crash.is_clear).contains(&suspect))
        };
        self.crashes.iter().filter(counts).count()
    }

    pub fn suspensions(&self, now: Monotonic) -> impl Iterator<Item = Suspension> {
        self.suspended.iter().filter_map(move |(suspect, crashes)| self.describe(suspect, crashes, now))
    }

    /// Whole crashes are forgotten, or their other witnesses would get the blame.
    pub(super) fn lift(&mut self, filter: &SuspensionFilter, now: Monotonic) {
        for (suspect, crashes) in self.suspended.clone() {
            if self.describe(&suspect, &crashes, now).is_some_and(|it| filter.matches(&it)) {
                self.lifted.extend(crashes);
            }
        }
        self.own.retain(|(expires, it)| !self.lifted.iter().any(|id| id.is(it, *expires)));
        self.drop_lifted();
    }

    fn drop_lifted(&mut self) {
        self.of_others.retain(|(expires, it)| !self.lifted.iter().any(|id| id.is(it, *expires)));
        self.judge();
    }

    fn describe(&self, suspect: &Suspect, crashes: &[CrashId], now: Monotonic) -> Option<Suspension> {
        let first = self.crashes.iter().find(|it| crashes.contains(&it.id))?;
        let base = &first.blamed.first()?.source.model;
        let (tenant, model, version) = match suspect {
            Suspect::Adapter(tenant, adapter) => (Some(tenant), adapter, None),
            Suspect::UntriedAdapters(tenant) => (Some(tenant), base, None),
            Suspect::Tenant(tenant, version) => (Some(tenant), base, Some(*version)),
            Suspect::Version(version) => (None, base, Some(*version)),
        };
        Some(Suspension {
            kind: suspect.kind(),
            tenant: tenant.cloned(),
            model: model.clone(),
            version,
            crashes: crashes.len() as u32,
            seconds_left: first.id.expires.since(now).as_secs(),
        })
    }

    fn judge(&mut self) {
        self.crashes = group(self.own.iter().chain(&self.of_others));
        self.crashes.iter_mut().for_each(Crash::keep_likeliest);
        let mut charges = BTreeMap::<Suspect, Charge<'_>>::new();
        for crash in &self.crashes {
            for witness in &crash.blamed {
                for suspect in Suspect::all_behind(witness, crash.is_clear) {
                    charges.entry(suspect).or_default().add(&crash.id, witness);
                }
            }
        }
        charges.retain(|suspect, charge| charge.suffices_for(suspect));
        let is_excused = |suspect: &Suspect, own: &Charge<'_>| {
            let Suspect::Tenant(_, version) = suspect else { return false };
            let of_version = charges.get(&Suspect::Version(*version));
            self.has_one_tenant
                || of_version
                    .is_some_and(|it| it.own_requests >= 2 || 2 * own.crashes.len() < it.crashes.len())
        };
        let upheld = charges.iter().filter(|(suspect, charge)| !is_excused(suspect, charge));
        self.suspended = upheld.map(|(suspect, charge)| (suspect.clone(), charge.crashes.clone())).collect();
    }
}

/// The crashes that are blamed on one suspect.
#[derive(Default)]
struct Charge<'a> {
    crashes: Vec<CrashId>,
    tenants: BTreeSet<&'a TenantName>,
    own_requests: usize,
    has_served: bool,
}

impl<'a> Charge<'a> {
    fn add(&mut self, crash: &CrashId, witness: &'a CrashWitness) {
        self.has_served |= witness.has_served;
        if self.crashes.last() != Some(crash) {
            self.crashes.push(crash.clone());
            self.tenants.extend(&witness.source.tenant);
            self.own_requests += usize::from(witness.source.tenant.is_none());
        }
    }

    fn suffices_for(&self, suspect: &Suspect) -> bool {
        let doubt = if self.has_served { 2 } else { 1 };
        match suspect {
            Suspect::Adapter(..) => self.crashes.len() >= ADAPTER_CRASHES_MAX * doubt,
            Suspect::UntriedAdapters(_) => self.crashes.len() >= TENANT_CRASHES_MAX,
            Suspect::Tenant(..) => self.crashes.len() >= TENANT_CRASHES_MAX * doubt,
            Suspect::Version(_) => self.tenants.len() >= 3 || self.own_requests >= 2,
        }
    }
}

impl Suspect {
    fn all_behind(witness: &CrashWitness, is_clear: bool) -> Vec<Self> {
        let RequestSource { tenant, version, adapter, .. } = &witness.source;
        let mut all = Vec::new();
        match tenant.clone().zip(adapter.clone()) {
            Some(_) if witness.has_served && !is_clear => {}
            None if !witness.was_last && !is_clear => {}
            Some((tenant, adapter)) => {
                all.extend([Self::Adapter(tenant.clone(), adapter), Self::UntriedAdapters(tenant)]);
            }
            None => all.push(Self::Version(*version)),
        }
        if is_clear && !has_untried_adapter(witness) {
            all.extend(tenant.clone().map(|tenant| Self::Tenant(tenant, *version)));
        }
        all
    }

    fn kind(&self) -> SuspensionKind {
        match self {
            Self::Adapter(..) => SuspensionKind::Adapter,
            Self::UntriedAdapters(_) => SuspensionKind::UntriedAdapters,
            Self::Tenant(..) => SuspensionKind::Tenant,
            Self::Version(_) => SuspensionKind::Version,
        }
    }
}

impl CrashId {
    fn new(witness: &CrashWitness, expires: Monotonic) -> Self {
        Self { node: witness.node.clone(), exit: witness.exit, expires }
    }

    fn is(&self, witness: &CrashWitness, expires: Monotonic) -> bool {
        let within = if self.exit.is_some() { SAME_EXIT_WITHIN } else { SAME_CRASH_WITHIN };
        self.exit == witness.exit
            && self.node == witness.node
            && self.expires.since(expires).max(expires.since(self.expires)) < within
    }
}

/// The crashes with all their witnesses, the oldest first.
fn group<'a>(witnesses: impl Iterator<Item = &'a (Monotonic, CrashWitness)>) -> Vec<Crash> {
    let mut crashes = Vec::<Crash>::new();
    for (expires, witness) in witnesses {
        match crashes.iter_mut().find(|it| it.id.is(witness, *expires)) {
            Some(crash) => crash.blamed.push(witness.clone()),
            None => {
                let id = CrashId::new(witness, *expires);
                crashes.push(Crash { id, blamed: vec![witness.clone()], is_clear: false });
            }
        }
    }
    crashes.sort_by_key(|crash| crash.id.expires);
    crashes
}

impl Crash {
    /// A busy tenant is at every crash, and often the last to arrive. One with long requests may complete none. So only
    /// both signs together make a crash clear, unless no other tenant was there, or a request has been rejected for it.
    fn keep_likeliest(&mut self) {
        let is_rejected = |it: &CrashWitness| it.request.is_some_and(|request| request.is_rejected);
        let suspicion = |it: &CrashWitness| {
            (has_untried_adapter(it), is_rejected(it), u8::from(it.was_last) + u8::from(!it.has_served))
        };
        let Some(first) = self.blamed.iter().max_by_key(|it| suspicion(it)) else { return };
        let most = suspicion(first);
        let mut rivals = self.blamed.iter().filter(|it| it.source.tenant != first.source.tenant);
        self.is_clear =
            is_rejected(first) || rivals.all(|rival| first.was_last && !first.has_served && rival.has_served);
        self.blamed.retain(|it| suspicion(it) == most);
    }
}

fn request_id(witness: &CrashWitness) -> Option<u64> {
    witness.request.map(|request| request.id)
}

fn has_untried_adapter(witness: &CrashWitness) -> bool {
    witness.source.adapter.is_some() && !witness.has_served
}

/// An edge reports to its voter, that tells the other voters, and they brief their edges, each once a second.
pub const RELAYED_WITHIN: Duration = Duration::from_secs(3);
pub(crate) const TENANT_CRASHES_MAX: usize = 4;
const ADAPTER_CRASHES_MAX: usize = 2;
const REMEMBERED_FOR: Duration = Duration::from_secs(600);
/// An engine may take long to die. An agent that restarts uses its numbers again.
const SAME_EXIT_WITHIN: Duration = Duration::from_secs(15);
/// Without a number, only the time tells crashes apart. An engine fails all its requests at once.
const SAME_CRASH_WITHIN: Duration = Duration::from_secs(1);

#[cfg(test)]
pub(super) mod tests;
