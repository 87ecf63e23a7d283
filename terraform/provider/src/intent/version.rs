//! `rhumb_model_version`. Its id is a digest, so it is replaced whenever its content changes.

use super::{Kind, fields};
use crate::protocol::{self, Diagnostic, Result, Schema, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use operator::{Plan, Resources};
use serde_json::json;
use types::ModelVersion;
use types::intent::{self, Resource, ResourceId, Version};

#[async_trait]
impl Kind for Version {
    const KIND: intent::Kind = intent::Kind::Version;
    const CONTEXT: &[intent::Kind] = &[Self::KIND];
    const NAMED_BY: &[&str] = &["model", "name"];

    fn schema() -> Schema {
        // A version without a price gets that of the deployed one when it first gets traffic.
        let mut schema = fields::schema_for::<Self>().replaced_by(&["model"]).adopting(&["version", "price"]);
        schema.attribute("version").description =
            "Its digest. Set it only for the built-in engine; otherwise it follows from `files` and `engine` or `adapter`, or from `name`.".to_owned();
        schema
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Version(parse(value)?.into())]))
    }

    fn id(value: &Value, known: &Resources) -> Result<ResourceId> {
        let version = match (&value["version"], value["name"].as_str()) {
            // Only a data source and an import lack the digest.
            (Value::Null, Some(name)) => {
                let found = operator::version::find(known, &fields::parse(value["model"].to_json())?, name);
                found.map_err(|error| Diagnostic::new("the version does not exist", error))?.version
            }
            (Value::String(_), _) => fields::parse(value["version"].to_json())?,
            _ => parse(value)?.version,
        };
        Ok(ResourceId::Version(version))
    }

    /// `MODEL/NAME`, or a digest.
    fn import(id: &str) -> Value {
        match id.rsplit_once('/') {
            Some((model, name)) => Value::object([("model", model.into()), ("name", name.into())]),
            None => Value::object([("version", id.into())]),
        }
    }

    async fn plan(_: &Provider, plan: &mut protocol::Plan) -> Result<()> {
        let protocol::Plan { prior, config, planned, replaced_by, .. } = plan;
        if config.is_null() {
            return Ok(());
        }
        if config["version"].is_null() {
            let content =
                ["model", "name", "engine", "files", "adapter"].map(|name| (name, config[name].clone()));
            let content = Value::object(content);
            let digest = content.is_known().then(|| parse(&content)).transpose()?;
            planned.set("version", digest.map_or(Value::Unknown, |it| it.version.to_string().into()));
        }
        let spelled = |value: &Value| if value.is_null() { "".into() } else { value.clone() };
        let differs = |name: &&str| !prior.is_null() && spelled(&prior[name]) != spelled(&planned[name]);
        replaced_by.extend(["version", "source"].into_iter().filter(differs).map(str::to_owned));
        Ok(())
    }
}

fn parse(value: &Value) -> Result<Version> {
    let mut json = value.to_json();
    if value["version"].as_str().is_some() {
        return fields::parse(json);
    }
    json["version"] = json!(ModelVersion::from_digest([0; 32]));
    let parsed: Version = fields::parse(json)?;
    let version = match &parsed {
        Version { files, adapter: Some(adapter), .. } => adapter.digest(files),
        Version { model, files, engine: Some(engine), .. } => Version::digest_of(model, files, engine),
        Version { model, files, source, name: Some(name), .. } if files.is_empty() && source.is_empty() => {
            Version::digest_of_name(model, name)
        }
        _ => {
            let detail = "Set `engine` for a stock engine, only `name` for servers that you start, or for the built-in \
                          engine the `version` that `rhumb model add` prints.";
            return Err(Diagnostic::new("the version has no digest", detail));
        }
    };
    Ok(Version { version, ..parsed })
}
