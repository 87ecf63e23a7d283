//! Rules for the lists of models of a tenant.

use crate::check::{Faults, duplicates};
use types::intent::{Reason, Tenant};

pub(super) fn check(faults: &mut Faults, subject: &str, tenant: &Tenant) {
    if tenant.models.as_ref().is_some_and(Vec::is_empty) {
        let text = "is empty; leave it out for all models, or suspend the tenant".to_owned();
        faults.add(subject, "models", Reason::Malformed { text });
    }
    let lists = [
        ("models", tenant.models.as_deref().unwrap_or_default()),
        ("private_models", &tenant.private_models[..]),
    ];
    for (field, models) in lists {
        if models.len() > MODELS_MAX {
            faults.add(subject, field, Reason::TooMany { most: MODELS_MAX as u64 });
        }
        duplicates(faults, subject, field, models.iter());
    }
}

/// Edges search these lists for each request.
const MODELS_MAX: usize = 256;
