//! Prices never go back to an older state, also when routes do.
//!
//! An older snapshot is a remedy for routes that crash their process. With its prices, requests would be billed wrongly,
//! or be free and pass a budget that is spent.

use crate::resources::Resources;
use types::intent::{Model, Resource, ResourceId, Stored, Version};

/// The resources of `older` whose prices differ in `newest`, with those prices and no other change.
pub(crate) fn changed_since<E>(
    older: &Resources,
    newest: impl Iterator<Item = Result<Stored, E>>,
) -> Result<Resources, E> {
    let mut changed = Resources::default();
    for stored in newest {
        let stored = stored?;
        if let Some(resource) = repriced(older, &stored.resource) {
            changed.insert(Stored { resource, ..stored }.into());
        }
    }
    Ok(changed)
}

fn repriced(older: &Resources, newest: &Resource) -> Option<Resource> {
    match (older.get(&newest.id()).map(|stored| &stored.resource), newest) {
        (Some(Resource::Model(old)), Resource::Model(new))
            if old.batch_price_percent != new.batch_price_percent =>
        {
            let batch_price_percent = new.batch_price_percent;
            Some(Resource::Model(Model { batch_price_percent, ..Model::clone(old) }.into()))
        }
        (Some(Resource::Version(old)), Resource::Version(new)) if old.price != new.price => {
            Some(Resource::Version(Version { price: new.price, ..Version::clone(old) }.into()))
        }
        // The version of a server that an operator runs is a resource only once it has a price or a name.
        (None, Resource::Version(new)) if new.price.is_some() && new.adapter.is_none() => {
            older.get(&ResourceId::Model(new.model.clone()))?;
            Some(Resource::Version(Version { name: None, ..Version::clone(new) }.into()))
        }
        _ => None,
    }
}
