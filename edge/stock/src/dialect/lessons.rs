//! Remembers what one server has rejected, so that later requests are right the first time.
//!
//! A client chooses most of its request, and with that what the server says. So a lesson holds only for the tenant that
//! taught it, or for all once another has confirmed it. Lessons expire, because servers change.

use super::negotiation::Change;
use super::quirks::{self, QUIRKS, Quirks, Scope};
use super::{Dialect, Negotiation};
use crate::terms::Terms;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;
use types::{ModelName, Monotonic, TenantName};

/// Its size is bounded by the server's models.
#[derive(Debug, Default)]
pub struct Lessons(BTreeMap<ModelName, OfModel>);

/// One thing that the edge does differently for a model of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lesson {
    pub model: ModelName,
    pub name: String,
    pub effect: String,
    /// For how many tenants it holds; `None` for all.
    pub tenants: Option<u32>,
    pub expires_in: Duration,
}

#[derive(Debug, Default)]
struct OfModel {
    for_all: Learned,
    by_tenant: BTreeMap<TenantName, Learned>,
    /// What the server has recently accepted in a stream, and until when that counts. It is not guessed then, so a bad
    /// request is sent only once.
    accepted: (Quirks, Monotonic),
}

/// In the order of learning, each with the time at which it expires.
type Learned = Vec<(Fact, Monotonic)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fact {
    Quirk(usize),
    LimitMax(u64),
    /// A request of this size had no room for this limit, so the next turns have none either.
    NoRoom {
        limit: u64,
        body_bytes: usize,
    },
}

impl Lessons {
    /// The dialect with all that holds for this tenant now.
    pub fn apply(&self, mut dialect: Dialect, model: &ModelName, terms: &Terms, now: Monotonic) -> Dialect {
        let Some(known) = self.0.get(model) else { return dialect };
        let learned =
            known.for_all.iter().chain(known.by_tenant.get(&terms.policy.tenant).into_iter().flatten());
        for (fact, _) in learned.filter(|(_, until)| now < *until) {
            match *fact {
                Fact::Quirk(at) => dialect.quirks = dialect.quirks.with(at),
                Fact::LimitMax(most) => dialect.limit_max = Some(most),
                Fact::NoRoom { limit, body_bytes } => {
                    // Other sessions of an agent begin a little shorter.
                    dialect.lacks_room =
                        terms.shape.limit >= Some(limit) && terms.body_bytes >= body_bytes - body_bytes / 8;
                }
            }
        }
        Dialect {
            disproved: if now < known.accepted.1 { known.accepted.0 } else { Quirks::default() },
            ..dialect
        }
    }

    /// Records that the server has answered a request.
    pub fn learn(&mut self, negotiation: &Negotiation, model: &ModelName, terms: &Terms, now: Monotonic) {
        let Negotiation { dialect, steps, .. } = negotiation;
        if !self.0.contains_key(model) {
            self.0.insert(model.clone(), OfModel::default());
        }
        let Some(known) = self.0.get_mut(model) else { return };
        if terms.stream {
            let asked = [quirks::USAGE, quirks::IDS].into_iter().filter(|at| !dialect.quirks.has(*at));
            known.accepted = (asked.fold(Quirks::default(), Quirks::with), now + BRIEFLY);
        }
        for step in steps {
            let until = now + if step.is_doubtful { BRIEFLY } else { REMEMBERED };
            let limit_change = match (&step.change, terms.shape.limit) {
                (Change::LimitMax(most), _) => Some(Fact::LimitMax(*most)),
                (Change::NoLimit, Some(limit)) => Some(Fact::NoRoom { limit, body_bytes: terms.body_bytes }),
                _ => None,
            };
            for fact in step.change.quirks().iter().map(|at| Fact::Quirk(*at)).chain(limit_change) {
                known.add(fact, &terms.policy.tenant, until, now);
            }
        }
    }

    /// All that holds now.
    pub fn list(&self, now: Monotonic) -> Vec<Lesson> {
        let mut all = BTreeMap::new();
        for (model, known) in &self.0 {
            let for_all = known.for_all.iter().map(|learned| (learned, true));
            let by_tenant = known.by_tenant.values().flatten().map(|learned| (learned, false));
            for ((fact, until), is_for_all) in for_all.chain(by_tenant).filter(|((_, until), _)| now < *until)
            {
                let (name, effect) = fact.text();
                let new = Lesson {
                    model: model.clone(),
                    name,
                    effect,
                    tenants: Some(0),
                    expires_in: Duration::ZERO,
                };
                let lesson = all.entry((model, new.name.clone())).or_insert(new);
                lesson.tenants = lesson.tenants.filter(|_| !is_for_all).map(|count| count + 1);
                lesson.expires_in = lesson.expires_in.max(until.since(now));
            }
        }
        all.into_values().collect()
    }
}

impl OfModel {
    fn add(&mut self, fact: Fact, tenant: &TenantName, until: Monotonic, now: Monotonic) {
        let add = |learned: &mut Learned| {
            learned.retain(|(other, until)| now < *until && !fact.replaces(*other));
            learned.push((fact, until));
        };
        add(self.tenant_entry(tenant));
        let is_sure = |(other, until): &&(Fact, Monotonic)| *other == fact && now + BRIEFLY < *until;
        let may_spread = matches!(fact, Fact::Quirk(at) if QUIRKS[at].scope == Scope::Server);
        if may_spread && self.by_tenant.values().flatten().filter(is_sure).count() > 1 {
            add(&mut self.for_all);
        }
    }

    /// Makes room by forgetting the tenant whose lessons expire first.
    fn tenant_entry(&mut self, tenant: &TenantName) -> &mut Learned {
        if self.by_tenant.len() >= TENANTS_MAX && !self.by_tenant.contains_key(tenant) {
            let last = |learned: &Learned| learned.iter().map(|(_, until)| *until).max();
            if let Some((oldest, _)) = self.by_tenant.iter().min_by_key(|(_, learned)| last(learned)) {
                self.by_tenant.remove(&oldest.clone());
            }
        }
        self.by_tenant.entry(tenant.clone()).or_default()
    }
}

impl Fact {
    fn replaces(self, other: Self) -> bool {
        match (self, other) {
            (Self::Quirk(at), Self::Quirk(other)) => at == other || quirks::opposite(at) == Some(other),
            _ => discriminant(&self) == discriminant(&other),
        }
    }

    /// Its name and its effect.
    pub(super) fn text(self) -> (String, String) {
        match self {
            Self::Quirk(at) => (QUIRKS[at].name.to_owned(), QUIRKS[at].effect.to_owned()),
            Self::LimitMax(most) => {
                (format!("at-most-{most}-tokens"), format!("lowers token limits to {most}"))
            }
            Self::NoRoom { .. } => {
                (NO_ROOM.to_owned(), "leaves out a token limit that the context has no room for".to_owned())
            }
        }
    }
}

pub(super) const NO_ROOM: &str = "no-room-for-limit";
/// After that, one request of a tenant pays a round trip to find out whether the lesson still holds.
const REMEMBERED: Duration = Duration::from_secs(3600);
const BRIEFLY: Duration = Duration::from_secs(60);
/// For each model. A tenant that is forgotten only learns again.
pub(super) const TENANTS_MAX: usize = 1024;
