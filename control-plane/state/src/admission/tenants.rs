//! Rules for the lists of tenants and keys.

use crate::check::{Faults, duplicates};
use types::Network;
use types::intent::{Key, Reason, Tenant};

pub(super) fn check(faults: &mut Faults, subject: &str, tenant: &Tenant) {
    if tenant.models.as_ref().is_some_and(Vec::is_empty) {
        let text = "is empty; leave it out for all models, or suspend the tenant".to_owned();
        faults.add(subject, "models", Reason::Malformed { text });
    }
    if tenant.cancelled_batches.len() > ENTRIES_MAX {
        faults.add(subject, "cancelled_batches", Reason::TooMany { most: ENTRIES_MAX as u64 });
    }
    if tenant.suspended_subjects.len() > ENTRIES_MAX {
        faults.add(subject, "suspended_subjects", Reason::TooMany { most: ENTRIES_MAX as u64 });
    }
    if tenant.tools.len() > ENTRIES_MAX {
        faults.add(subject, "tools", Reason::TooMany { most: ENTRIES_MAX as u64 });
    }
    duplicates(faults, subject, "tools", tenant.tools.iter());
    let lists = [
        ("models", tenant.models.as_deref().unwrap_or_default()),
        ("private_models", &tenant.private_models[..]),
    ];
    for (field, models) in lists {
        if models.len() > ENTRIES_MAX {
            faults.add(subject, field, Reason::TooMany { most: ENTRIES_MAX as u64 });
        }
        duplicates(faults, subject, field, models.iter());
    }
}

pub(super) fn check_key(faults: &mut Faults, subject: &str, key: &Key) {
    let Some(networks) = key.extras.networks.as_deref() else { return };
    if networks.is_empty() {
        let text = "is empty; leave it out for all addresses, or suspend the key".to_owned();
        faults.add(subject, "networks", Reason::Malformed { text });
    }
    if networks.len() > ENTRIES_MAX {
        faults.add(subject, "networks", Reason::TooMany { most: ENTRIES_MAX as u64 });
    }
    // No address would be in it, since edges read those of IPv4 as such.
    let mapped: Network = "::ffff:0:0/96".parse().expect("it is a network");
    if let Some(network) = networks.iter().find(|it| mapped.covers(**it)) {
        let text = format!("write {network} as an IPv4 network");
        faults.add(subject, "networks", Reason::Malformed { text });
    }
    duplicates(faults, subject, "networks", networks.iter());
}

/// Edges search these lists for each request.
const ENTRIES_MAX: usize = 256;
