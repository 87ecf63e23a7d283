//! Remembers the changes that let the use of a key rise without any abuse: a stricter guard, higher limits, more networks.

use crate::activity::Measure;
use crate::{Entity, EntityKind};
use std::collections::BTreeMap;
use std::time::Duration;
use types::UnixMs;
use types::access::{AuditEntry, Effect};

/// For each [`Measure`], when each entity was last changed in a way that can raise it.
#[derive(Debug, Default)]
pub struct Excuses([BTreeMap<Entity, UnixMs>; 3]);

/// After this time, the new use is a part of the key's peak.
pub const EXCUSED_FOR: Duration = Duration::from_mins(125);

impl Excuses {
    pub fn note(&mut self, entry: &AuditEntry) {
        for touched in entry.changes.iter().filter(|it| it.effect == Effect::Changed) {
            let Ok(id) = touched.id.parse() else { continue };
            for entity in Entity::changed_with(&id, &touched.fields) {
                for measure in touched.fields.iter().filter_map(|field| raised_by(&entity, field)) {
                    let at = self.0[measure as usize].entry(entity.clone()).or_default();
                    *at = entry.unix_ms.max(*at);
                }
            }
        }
    }

    pub fn forget(&mut self, now: UnixMs) {
        self.0.iter_mut().for_each(|changed| changed.retain(|_, at| now < *at + EXCUSED_FOR));
    }

    /// For a key that depends on these entities.
    pub fn for_key(&self, created: UnixMs, entities: &[Entity]) -> [bool; 3] {
        Measure::ALL.map(|measure| {
            let mut changes = entities.iter().filter_map(|it| self.0[measure as usize].get(it));
            // No earlier limit has held a younger key back. But a customer whose prompts are all blocked tries a new key.
            changes.any(|at| created < *at || measure == Measure::Blocked)
        })
    }
}

fn raised_by(entity: &Entity, field: &str) -> Option<Measure> {
    match field {
        _ if entity.is(EntityKind::Guard) => Some(Measure::Blocked),
        "guards" => Some(Measure::Blocked),
        "limits" | "model_limits" => Some(Measure::Tokens),
        "networks" => Some(Measure::Networks),
        _ => None,
    }
}
