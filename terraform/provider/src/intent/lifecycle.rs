//! Create, read, update, delete and look up, for every [`Kind`].

use super::store::{self, Listing};
use super::{Kind, drift, rules};
use crate::api::{Api, Error};
use crate::protocol::{Attribute, Change, Diagnostic, Plan, Resource, Result, Schema, Source, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use operator::Resources;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::intent::{self, Fault, Reason, ResourceId};

pub struct Managed<K> {
    schema: Schema,
    listing: Listing,
    seen: Mutex<RunChanges>,
    kind: PhantomData<K>,
}

/// The resources that this run of Terraform creates, destroys or adopts. A create adopts what exists, so a destroy of
/// the same resource under another address would take it away unnoticed.
#[derive(Default)]
struct RunChanges {
    /// Until it is done, because an apply plans both halves of a replacement again, one after the other.
    to_create: BTreeSet<ResourceId>,
    to_destroy: BTreeSet<ResourceId>,
    adopted: BTreeSet<ResourceId>,
}

/// The data source of a kind.
pub struct Lookup<K>(pub Managed<K>);

impl<K: Kind> Managed<K> {
    pub fn new() -> Self {
        Self { schema: K::schema(), listing: Listing::default(), seen: Mutex::default(), kind: PhantomData }
    }

    fn seen(&self) -> MutexGuard<'_, RunChanges> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails at the second of a create and a destroy of the same resource.
    fn check_addresses(&self, Plan { prior, config, planned, .. }: &Plan) -> Result<()> {
        let value =
            if prior.is_null() { with_write_only(&self.schema, planned, config) } else { prior.clone() };
        let Ok(id) = K::id(&value, &Resources::new()) else { return Ok(()) };
        let RunChanges { to_create, to_destroy, .. } = &mut *self.seen();
        let (own, others) = match (prior.is_null(), config.is_null()) {
            (true, _) => (to_create, to_destroy),
            (_, true) => (to_destroy, to_create),
            _ => return Ok(()),
        };
        if others.contains(&id) {
            let advice = "If you have renamed its block or its key in `for_each`, add a `moved` block.";
            return Err(Diagnostic::new(format!("this plan both destroys and creates {id}"), advice));
        }
        own.insert(id);
        Ok(())
    }

    /// Asks the cluster about a change or a replacement, since the latter destroys first. It fails only for what no
    /// other resource of the plan could mend.
    async fn check_values(provider: &Provider, plan: &Plan) -> Result<()> {
        let Plan { prior, config, planned, replaced_by, .. } = plan;
        if prior.is_null() || config.is_null() || planned == prior || !config.is_known() {
            return Ok(());
        }
        let Ok(api) = provider.api() else { return Ok(()) };
        let is_replaced = !replaced_by.is_empty();
        let value = if is_replaced { config } else { planned };
        let Ok((_, known)) = Self::load(api, value, None).await else { return Ok(()) };
        let Ok(changes) = K::changes(value, &known) else { return Ok(()) };
        let Err(Error::Rejected(rejection)) = store::check(api, &changes).await else { return Ok(()) };
        let is_final = |fault: Fault| match fault.reason {
            Reason::OutOfRange { .. } | Reason::Zero | Reason::Duplicate | Reason::Removed { .. } => true,
            Reason::Immutable => !is_replaced,
            _ => false,
        };
        if rejection.faults.iter().filter_map(|it| serde_json::from_value(it.clone()).ok()).any(is_final) {
            Err(Error::Rejected(rejection).into())
        } else {
            Ok(())
        }
    }

    /// Warns of what a change, a replacement or a destroy hides, cancels or erases.
    async fn review(provider: &Provider, plan: &Plan) -> Option<Vec<Diagnostic>> {
        let Plan { prior, config, planned, replaced_by, .. } = plan;
        if prior.is_null() || planned == prior || !REVIEWED.contains(&K::KIND) || provider.settings.is_pending
        {
            return None;
        }
        let api = provider.api().ok()?;
        let (id, known) = Self::load(api, prior, None).await.ok()?;
        let is_removed = config.is_null() || !replaced_by.is_empty();
        let changes = if is_removed { K::removal(&id, &known) } else { K::changes(planned, &known).ok()? };
        Some(store::review(api, &changes).await)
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
        let (api, prior) = (provider.api()?, &change.prior);
        let value = with_write_only(&self.schema, &change.planned, &change.config);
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
        self.seen().to_create.remove(&id);
        // It was created by an apply that was killed, or that ran at the same time, or by a host that joined.
        if prior.is_null() && changes.is_empty() {
            let detail =
                format!("{id} existed with the same settings. Terraform manages it now, and can destroy it.");
            change.warnings.push(Diagnostic::new("adopted an existing resource", detail));
            self.seen().adopted.insert(id.clone());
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
        K::plan(provider, plan).await?;
        // Another spelling of the same name replaces nothing.
        let id = |value| K::id(value, &Resources::new()).ok();
        if let [name] = K::NAMED_BY
            && id(&plan.prior).is_some_and(|prior| id(&plan.planned) == Some(prior))
        {
            plan.replaced_by.retain(|it| it != name);
        }
        rules::check::<K>(plan)?;
        self.check_addresses(plan)?;
        Self::check_values(provider, plan).await?;
        let warnings = Self::review(provider, plan).await;
        plan.warnings.extend(warnings.into_iter().flatten());
        Ok(())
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
        // With `create_before_destroy`, the successor is this very resource.
        if K::id(&change.prior, &Resources::new()).is_ok_and(|id| self.seen().adopted.contains(&id)) {
            return Ok(());
        }
        K::before_removal(provider, &change.prior).await?;
        let decide = |id: &ResourceId, known: &Resources| Ok(K::removal(id, known));
        let (id, ..) = Self::write(provider.api()?, &change.prior, &mut change.warnings, decide).await?;
        self.seen().to_destroy.remove(&id);
        Ok(())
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

fn with_write_only(schema: &Schema, planned: &Value, config: &Value) -> Value {
    let mut value = planned.clone();
    for Attribute { name, .. } in schema.attributes.iter().filter(|it| it.is_write_only) {
        value.set(name, config[name].clone());
    }
    value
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

/// The kinds on which stored data, jobs and requests depend.
const REVIEWED: [intent::Kind; 10] = [
    intent::Kind::Guard,
    intent::Kind::Model,
    intent::Kind::Node,
    intent::Kind::Deployment,
    intent::Kind::Region,
    intent::Kind::Policy,
    intent::Kind::Tenant,
    intent::Kind::Key,
    intent::Kind::Issuer,
    intent::Kind::Tool,
];
/// The codes with which the API rejects a write that started from an older state.
const OVERTAKEN: [&str; 3] = ["stale_revision", "already_exists", "not_found"];
/// Each needs another write to the same resource within milliseconds.
const ATTEMPTS_MAX: u32 = 5;
