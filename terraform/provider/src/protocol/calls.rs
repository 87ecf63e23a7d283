//! What each call of Terraform does.

use super::messages::{self as wire, Encoded, Named};
use super::{
    Attribute, Catalog, Change, Diagnostic, Plan, Resource, Result, Schema, Source, Type, Value, msgpack,
};
use crate::provider::Provider;
use crate::settings::{self, Settings};
use prost::Message;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use tokio_util::sync::CancellationToken;

pub struct Calls {
    catalog: Catalog,
    provider: OnceLock<Provider>,
    stop: CancellationToken,
}

type Table<T> = BTreeMap<&'static str, (Schema, Box<T>)>;

impl Calls {
    pub fn new(catalog: Catalog) -> Self {
        Self { catalog, provider: OnceLock::new(), stop: CancellationToken::new() }
    }

    /// `None` if the method is not implemented, or its request cannot be read.
    pub async fn respond(&self, method: &str, request: &[u8]) -> Option<Vec<u8>> {
        let named = || Named::decode(request).ok();
        Some(match method {
            "GetProviderSchema" => self.schemas().encode_to_vec(),
            "ConfigureProvider" => checked(self.configure(named()?)),
            "ValidateResourceConfig" => checked(self.validate(named()?)),
            "UpgradeResourceState" => state(self.upgrade(Message::decode(request).ok()?)),
            "ReadResource" => match self.read(named()?).await {
                Ok(read) => read.encode_to_vec(),
                Err(error) => state(Err(error)),
            },
            "PlanResourceChange" => {
                let planned = self.plan(Message::decode(request).ok()?).await;
                let failed = |error| wire::Planned { diagnostics: errors(Some(error)), ..Default::default() };
                planned.unwrap_or_else(failed).encode_to_vec()
            }
            "ApplyResourceChange" => {
                let request = wire::Transition::decode(request).ok()?;
                let applied = self.apply(&request).await;
                let failed = |error| wire::Applied { state: request.prior, diagnostics: errors(Some(error)) };
                applied.unwrap_or_else(failed).encode_to_vec()
            }
            "ImportResourceState" => {
                let (resource, diagnostics) = split(self.import(Message::decode(request).ok()?));
                wire::Imported { resources: resource.into_iter().collect(), diagnostics }.encode_to_vec()
            }
            "ReadDataSource" => state(self.look_up(&self.catalog.data_sources, named()?).await),
            "OpenEphemeralResource" => {
                let (result, diagnostics) = split(self.look_up(&self.catalog.ephemerals, named()?).await);
                wire::Opened { diagnostics, result }.encode_to_vec()
            }
            "StopProvider" => {
                self.stop.cancel();
                Vec::new()
            }
            "ValidateProviderConfig"
            | "ValidateDataResourceConfig"
            | "ValidateEphemeralResourceConfig"
            | "CloseEphemeralResource"
            | "GetFunctions" => Vec::new(),
            _ => return None,
        })
    }

    fn schemas(&self) -> wire::Schemas {
        fn all<T: ?Sized>(table: &Table<T>) -> BTreeMap<String, wire::Schema> {
            table.iter().map(|(name, (schema, _))| ((*name).to_owned(), schema.into())).collect()
        }
        wire::Schemas {
            provider: Some((&settings::schema()).into()),
            resources: all(&self.catalog.resources),
            data_sources: all(&self.catalog.data_sources),
            ephemerals: all(&self.catalog.ephemerals),
            capabilities: Some(wire::Capabilities { plan_destroy: true, get_provider_schema_optional: true }),
        }
    }

    fn configure(&self, request: Named) -> Result<()> {
        let config = decode(&request.value, &settings::schema())?;
        let settings = Settings::new(&config, |name| std::env::var(name).ok())?;
        let provider = Provider::new(settings, self.stop.clone());
        self.provider.set(provider).map_err(|_| Diagnostic::new("the provider is already configured", ""))
    }

    fn validate(&self, request: Named) -> Result<()> {
        let (schema, resource) = self.resource(&request.name)?;
        resource.validate(&decode(&request.value, schema)?)
    }

    fn upgrade(&self, request: wire::Upgrade) -> Result<Encoded> {
        let (schema, _) = self.resource(&request.name)?;
        let state = msgpack::decode_json(&request.state.unwrap_or_default().bytes, &schema.attributes);
        Ok(encode(&state.map_err(|error| Diagnostic::new("cannot read the state", error))?, schema))
    }

    async fn read(&self, request: Named) -> Result<wire::State> {
        let ((schema, resource), provider) = (self.resource(&request.name)?, self.provider()?);
        let (mut state, mut warning) = (decode(&request.value, schema)?, None);
        if !provider.settings.is_pending {
            match resource.read(provider, &state).await {
                Ok(now) => state = now,
                Err(error) if resource.outlasts_the_cluster() => warning = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok(wire::State {
            state: Some(encode(&state, schema)),
            diagnostics: diagnostics(wire::WARNING, warning),
        })
    }

    async fn plan(&self, request: wire::Transition) -> Result<wire::Planned> {
        let (schema, resource) = self.resource(&request.name)?;
        let (prior, config) = (decode(&request.prior, schema)?, decode(&request.config, schema)?);
        let mut plan = Plan { planned: config.clone(), prior, config, replaced_by: vec![], warnings: vec![] };
        for attribute in schema.attributes.iter().filter(|_| !plan.config.is_null()) {
            let (name, is_create) = (attribute.name.as_str(), plan.prior.is_null());
            if attribute.is_write_only {
                plan.planned.set(name, Value::Null);
            } else if attribute.is_computed && plan.config[name].is_null() {
                plan.planned.set(name, if is_create { Value::Unknown } else { plan.prior[name].clone() });
            }
            if attribute.forces_replacement && !is_create && plan.planned[name] != plan.prior[name] {
                plan.replaced_by.push(name.to_owned());
            }
        }
        resource.plan(self.provider()?, &mut plan).await?;
        Ok(wire::Planned {
            state: Some(encode(&plan.planned, schema)),
            requires_replace: plan.replaced_by.into_iter().map(path).collect(),
            diagnostics: diagnostics(wire::WARNING, plan.warnings),
        })
    }

    async fn apply(&self, request: &wire::Transition) -> Result<wire::Applied> {
        let ((schema, resource), provider) = (self.resource(&request.name)?, self.provider()?);
        let (prior, planned) = (decode(&request.prior, schema)?, decode(&request.next, schema)?);
        let config = decode(&request.config, schema)?;
        let mut change = Change { reached: prior.clone(), prior, config, planned, warnings: Vec::new() };
        let result = match (&change.prior, &change.planned) {
            (_, Value::Null) => resource.delete(provider, &mut change).await,
            (Value::Null, _) => resource.create(provider, &mut change).await,
            _ => resource.update(provider, &mut change).await,
        };
        let state = encode(if result.is_ok() { &change.planned } else { &change.reached }, schema);
        let mut diagnostics = diagnostics(wire::WARNING, change.warnings);
        diagnostics.extend(errors(result.err()));
        Ok(wire::Applied { state: Some(state), diagnostics })
    }

    fn import(&self, wire::Import { name, id }: wire::Import) -> Result<Named> {
        let (schema, resource) = self.resource(&name)?;
        // Without a read, the state would have only the name.
        self.provider()?.api()?;
        Ok(Named { value: Some(encode(&resource.import(&id)?, schema)), name })
    }

    async fn look_up(&self, table: &Table<dyn Source>, request: Named) -> Result<Encoded> {
        let (schema, source) = find(table, &request.name)?;
        Ok(encode(&source.read(self.provider()?, &decode(&request.value, schema)?).await?, schema))
    }

    fn resource(&self, name: &str) -> Result<&(Schema, Box<dyn Resource>)> {
        find(&self.catalog.resources, name)
    }

    fn provider(&self) -> Result<&Provider> {
        self.provider.get().ok_or_else(|| Diagnostic::new("the provider is not configured", ""))
    }
}

fn find<'a, T: ?Sized>(table: &'a Table<T>, name: &str) -> Result<&'a (Schema, Box<T>)> {
    table.get(name).ok_or_else(|| Diagnostic::new(format!("this release of the provider has no {name}"), ""))
}

fn decode(encoded: &Option<Encoded>, schema: &Schema) -> Result<Value> {
    let Some(Encoded { bytes }) = encoded else { return Ok(Value::Null) };
    msgpack::decode(bytes, &schema.attributes)
        .map_err(|error| Diagnostic::new("cannot read Terraform's request", error))
}

fn encode(value: &Value, schema: &Schema) -> Encoded {
    Encoded { bytes: msgpack::encode(value, &schema.attributes) }
}

fn checked(result: Result<()>) -> Vec<u8> {
    wire::Checked { diagnostics: errors(result.err()) }.encode_to_vec()
}

fn state(result: Result<Encoded>) -> Vec<u8> {
    let (state, diagnostics) = split(result);
    wire::State { state, diagnostics }.encode_to_vec()
}

fn split<T>(result: Result<T>) -> (Option<T>, Vec<wire::Diagnostic>) {
    result.map_or_else(|error| (None, errors(Some(error))), |value| (Some(value), Vec::new()))
}

fn errors(error: Option<Diagnostic>) -> Vec<wire::Diagnostic> {
    diagnostics(wire::ERROR, error)
}

fn diagnostics(severity: i32, all: impl IntoIterator<Item = Diagnostic>) -> Vec<wire::Diagnostic> {
    let convert = |Diagnostic { summary, detail, attribute }| wire::Diagnostic {
        severity,
        summary,
        detail,
        attribute: attribute.map(path),
    };
    all.into_iter().map(convert).collect()
}

fn path(attribute_name: String) -> wire::Path {
    wire::Path { steps: vec![wire::Step { attribute_name }] }
}

impl From<&Schema> for wire::Schema {
    fn from(Schema { description, attributes }: &Schema) -> Self {
        let attributes = attributes.iter().map(Into::into).collect();
        Self { block: Some(wire::Block { attributes, description: description.clone() }) }
    }
}

impl From<&Attribute> for wire::Attribute {
    fn from(attribute: &Attribute) -> Self {
        // Only the attributes of a nested type can be optional.
        let (nesting, element) = match &attribute.kind {
            Type::List(element) => (wire::LIST, &**element),
            Type::Map(element) => (wire::MAP, &**element),
            other => (wire::SINGLE, other),
        };
        let (type_json, nested_type) = match element {
            Type::Object(attributes) => (
                Vec::new(),
                Some(wire::Nested { attributes: attributes.iter().map(Into::into).collect(), nesting }),
            ),
            _ => (type_json(&attribute.kind).to_string().into_bytes(), None),
        };
        Self {
            name: attribute.name.clone(),
            type_json,
            description: attribute.description.clone(),
            required: attribute.is_required,
            optional: attribute.is_optional,
            computed: attribute.is_computed,
            sensitive: attribute.is_sensitive,
            nested_type,
            write_only: attribute.is_write_only,
        }
    }
}

fn type_json(kind: &Type) -> serde_json::Value {
    match kind {
        Type::Bool => json!("bool"),
        Type::Number => json!("number"),
        Type::String => json!("string"),
        Type::List(element) => json!(["list", type_json(element)]),
        Type::Set(element) => json!(["set", type_json(element)]),
        Type::Map(element) => json!(["map", type_json(element)]),
        Type::Object(attributes) => {
            json!([
                "object",
                attributes.iter().map(|it| (&it.name, type_json(&it.kind))).collect::<BTreeMap<_, _>>()
            ])
        }
    }
}
