//! Create, read, update, delete and look up, for every [`Kind`].

use super::store::{self, Listing};
use super::{Kind, drift};
use crate::api::Api;
use crate::protocol::{Attribute, Change, Diagnostic, Plan, Resource, Result, Schema, Source, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use operator::Resources;
use std::marker::PhantomData;
use types::intent::ResourceId;

pub struct Managed<K> {
    schema: Schema,
    listing: Listing,
    kind: PhantomData<K>,
}

/// The data source of a kind.
pub struct Lookup<K>(pub Managed<K>);

impl<K: Kind> Managed<K> {
    pub fn new() -> Self {
        Self { schema: K::schema(), listing: Listing::default(), kind: PhantomData }
    }

    /// Reads the resource and its context. A write must not start from a listing, which may be old.
    async fn load(api: &Api, value: &Value, listing: Option<&Listing>) -> Result<(ResourceId, Resources)> {
        let mut known = listing.unwrap_or(&Listing::default()).all(api, K::CONTEXT).await?;
        let id = K::id(value, &known)?;
        let stored = match listing {
            _ if K::CONTEXT.contains(&K::KIND) => None,
            Some(listing) => listing.find(api, &id).await?,
            None => store::find(api, &id).await?,
        };
        known.extend(stored.map(|stored| (id.clone(), stored)));
        Ok((id, known))
    }

    fn is_true(value: &Value, known: &Resources) -> bool {
        K::changes(value, known).is_ok_and(|changes| changes.is_empty())
    }

    /// Null if the resource is gone.
    fn refreshed(&self, previous: &Value, id: &ResourceId, known: &Resources) -> Value {
        let Some(stored) = known.get(id) else { return Value::Null };
        let actual = K::attributes(&stored.resource, known);
        let mut state = drift::closest(previous, &actual, &|state| Self::is_true(state, known));
        for Attribute { name, is_optional, .. } in self.schema.attributes.iter().filter(|it| it.is_computed) {
            if !is_optional || matches!(state[name], Value::Null | Value::Unknown) {
                state.set(name, actual[name].clone());
            }
        }
        state
    }

    /// Writes with the revisions that it has read, and decides again if another write came in between.
    async fn write(
        api: &Api,
        value: &Value,
        warnings: &mut Vec<Diagnostic>,
        decide: impl Fn(&ResourceId, &Resources) -> Result<operator::Plan> + Send,
    ) -> Result<(ResourceId, Resources, operator::Plan)> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (id, known) = Self::load(api, value, None).await?;
            let changes = decide(&id, &known)?;
            match store::write(api, &changes).await {
                Err(error) if OVERTAKEN.contains(&error.code()) && attempts < ATTEMPTS_MAX => {}
                written => {
                    warnings.extend(written?);
                    return Ok((id, known, changes));
                }
            }
        }
    }

    async fn put(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        let (api, prior, mut value) = (provider.api()?, &change.prior, change.planned.clone());
        for Attribute { name, .. } in self.schema.attributes.iter().filter(|it| it.is_write_only) {
            value.set(name, change.config[name].clone());
        }
        let decide = |id: &ResourceId, known: &Resources| {
            let changes = K::changes(&value, known)?;
            match (prior.is_null(), known.contains_key(id)) {
                _ if changes.is_empty() => Ok(changes),
                (true, false) => Ok(changes),
                (true, true) => Err(exists(id)),
                (false, true) if Self::is_true(prior, known) => Ok(changes),
                (false, _) => Err(overtaken(id)),
            }
        };
        let (id, known, changes) = Self::write(api, &value, &mut change.warnings, decide).await?;
        // It was created by an apply that was killed, or that ran at the same time, or by a host that joined.
        if prior.is_null() && changes.is_empty() {
            let detail =
                format!("{id} existed with the same settings. Terraform manages it now, and can destroy it.");
            change.warnings.push(Diagnostic::new("adopted an existing resource", detail));
        }
        let mut known = changes.applied_to(known, Default::default(), operator::moment::now());
        let settled = K::settle(provider, &value, &mut known).await;
        change.reached = self.refreshed(&change.planned, &id, &known);
        for Attribute { name, .. } in &self.schema.attributes {
            if !change.planned[name].is_known() {
                change.planned.set(name, change.reached[name].clone());
            }
        }
        settled
    }
}

#[async_trait]
impl<K: Kind> Resource for Managed<K> {
    fn schema(&self) -> Schema {
        self.schema.clone()
    }

    fn validate(&self, config: &Value) -> Result<()> {
        if config.is_known() { K::validate(config) } else { Ok(()) }
    }

    async fn plan(&self, provider: &Provider, plan: &mut Plan) -> Result<()> {
        K::plan(provider, plan).await
    }

    async fn read(&self, provider: &Provider, state: &Value) -> Result<Value> {
        let (id, known) = Self::load(provider.api()?, state, Some(&self.listing)).await?;
        Ok(self.refreshed(state, &id, &known))
    }

    async fn create(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        self.put(provider, change).await
    }

    async fn update(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        self.put(provider, change).await
    }

    async fn delete(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        K::before_removal(provider, &change.prior).await?;
        let decide = |id: &ResourceId, known: &Resources| Ok(K::removal(id, known));
        Self::write(provider.api()?, &change.prior, &mut change.warnings, decide).await.map(drop)
    }

    fn import(&self, id: &str) -> Result<Value> {
        Ok(K::import(id))
    }
}

#[async_trait]
impl<K: Kind> Source for Lookup<K> {
    fn schema(&self) -> Schema {
        let Schema { description, attributes } = &self.0.schema;
        let attribute = |Attribute { name, kind, description, .. }: &Attribute| {
            let new =
                if K::NAMED_BY.contains(&name.as_str()) { Attribute::required } else { Attribute::computed };
            new(name, kind.clone(), description)
        };
        Schema::new(
            description,
            attributes.iter().filter(|it| !K::SETTINGS.contains(&it.name.as_str())).map(attribute),
        )
    }

    async fn read(&self, provider: &Provider, config: &Value) -> Result<Value> {
        let (id, known) = Managed::<K>::load(provider.api()?, config, Some(&self.0.listing)).await?;
        let stored = known.get(&id).ok_or_else(|| Diagnostic::new(format!("{id} does not exist"), ""))?;
        let mut state = K::attributes(&stored.resource, &known);
        K::NAMED_BY.iter().for_each(|name| state.set(name, config[name].clone()));
        Ok(state)
    }
}

fn exists(id: &ResourceId) -> Diagnostic {
    let name = id.to_string().split_once('/').map(|(_, name)| name.to_owned()).unwrap_or_default();
    let advice = format!("It has other settings. To manage it here, import it with the id {name:?}.");
    Diagnostic::new(format!("{id} already exists"), advice)
}

fn overtaken(id: &ResourceId) -> Diagnostic {
    let advice =
        "Another apply or an operator was faster, and nothing was written. Plan again to see the difference.";
    Diagnostic::new(format!("{id} has changed since the plan"), advice)
}

/// The codes with which the API rejects a write that started from an older state.
const OVERTAKEN: [&str; 3] = ["stale_revision", "already_exists", "not_found"];
/// Each needs another write to the same resource within milliseconds.
const ATTEMPTS_MAX: u32 = 5;
