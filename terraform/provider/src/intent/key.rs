//! `rhumb_key`: API keys whose secrets are in neither plan nor state.
//!
//! The resource takes the key as a write-only attribute, and sends only its hash. The ephemeral resource of the same
//! name makes keys.

use super::plain::SUSPENDED;
use super::{Kind, fields, rules};
use crate::protocol::{self, Attribute, Diagnostic, Result, Schema, Source, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use operator::resources::find;
use operator::{Plan, Resources};
use serde_json::json;
use types::intent::{self, Fault, Key, Resource, ResourceId};
use types::{ApiKey, KeyHash};

/// The ephemeral resource.
pub struct FullKey;

#[async_trait]
impl Kind for Key {
    const KIND: intent::Kind = intent::Kind::Key;
    const NAMED_BY: &[&str] = &["id"];
    const SETTINGS: &[&str] = &[SECRET, VERSION];

    fn schema() -> Schema {
        let secret =
            "The whole key, or at least 32 random characters to derive it from. Only a create reads it.";
        let only_tokens =
            "Only the tokens of an issuer can stand for the key. Its secret only decides its id.";
        fields::schema_for::<Self>()
            .replaced_by(&["tenant"])
            .adopting(&[SUSPENDED])
            .without(&["id", "hash", ROTATION])
            .with([
                Attribute::computed("id", Type::String, "The public part of the key."),
                Attribute::optional(SECRET, Type::String, secret).write_only(),
                Attribute::required(
                    VERSION,
                    Type::Number,
                    "Change it together with the secret, to replace the key.",
                ),
                Attribute::optional(NO_SECRET, Type::Bool, only_tokens).forces_replacement(),
            ])
            .adopting(&[NO_SECRET])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        let id = Self::id(value, known)?;
        let stored = find::<Self>(known, &id);
        let (id, hash) = match (value["id"].as_str(), stored) {
            (Some(_), Some(stored)) => (stored.id, stored.hash),
            _ if value[NO_SECRET] == Value::Bool(true) => (key_of(value, SECRET)?.id(), KeyHash::NO_SECRET),
            _ => key_of(value, SECRET).map(|key| (key.id(), key.hash()))?,
        };
        let mut json = fields::without(value, &[SECRET, VERSION, NO_SECRET]);
        (json["id"], json["hash"]) = (json!(id), json!(hash));
        // An apply that says nothing about a suspension must not lift it.
        if !matches!(value[SUSPENDED], Value::Bool(_)) {
            json[SUSPENDED] = json!(stored.is_some_and(|stored| stored.suspended));
        }
        let key = fields::parse::<Self>(json)?.with_rotation(stored.and_then(|it| it.extras.rotation));
        Ok(Plan::put(known, [Resource::Key(key)]))
    }

    fn id(value: &Value, _: &Resources) -> Result<ResourceId> {
        match value["id"] {
            Value::String(_) => super::id(Self::KIND, "id", value),
            _ => Ok(ResourceId::Key(key_of(value, SECRET)?.id())),
        }
    }

    fn attributes(resource: &Resource, _: &Resources) -> Value {
        let mut value =
            Value::from(fields::without(&operator::difference::inner(resource).into(), &["hash", ROTATION]));
        value.set(SUSPENDED, Value::Bool(matches!(resource, Resource::Key(key) if key.suspended)));
        value.set(
            NO_SECRET,
            Value::Bool(matches!(resource, Resource::Key(key) if key.hash == KeyHash::NO_SECRET)),
        );
        value
    }

    fn validate(config: &Value) -> Result<()> {
        Self::faults(&Value::Null, config).map(drop)
    }

    /// An imported key needs no secret.
    fn faults(_: &Value, config: &Value) -> Result<Vec<Fault>> {
        let mut config = config.clone();
        if config[SECRET].is_null() {
            config.set(SECRET, "-".repeat(SECRET_CHARS_MIN));
        }
        Self::changes(&config, &Resources::new()).map(|plan| rules::faults(&plan))
    }

    async fn plan(_: &Provider, plan: &mut protocol::Plan) -> Result<()> {
        let protocol::Plan { prior, config, replaced_by, .. } = plan;
        // An import has no version, and the first one that is configured stands for the key as it is.
        if !config.is_null() && !prior[VERSION].is_null() && prior[VERSION] != config[VERSION] {
            replaced_by.push(VERSION.to_owned());
        }
        let is_created = prior.is_null() || !replaced_by.is_empty();
        if is_created
            && config[SECRET].is_known()
            && key_of(config, SECRET)?.id().to_string() == prior["id"].as_str().unwrap_or_default()
        {
            let detail = "The plan would revoke the key, and a revoked key cannot be created again.";
            return Err(Diagnostic::new("replacing a key needs a new secret", detail).at(SECRET));
        }
        Ok(())
    }
}

#[async_trait]
impl Source for FullKey {
    fn schema(&self) -> Schema {
        let secret =
            "As `secret_wo` of the resource. Absent: the key is random, and another one in each run.";
        Schema::new(
            "A whole API key, for a secret store. It works once a resource `rhumb_key` has it.",
            [
                Attribute::optional("secret", Type::String, secret).sensitive(),
                Attribute::computed("key", Type::String, "What clients send: `rk_…`.").sensitive(),
            ],
        )
    }

    async fn read(&self, _: &Provider, config: &Value) -> Result<Value> {
        let key = match config["secret"] {
            Value::Unknown => Value::Unknown,
            Value::Null => operator::key::generate()?.reveal().into(),
            _ => key_of(config, "secret")?.reveal().into(),
        };
        Ok(Value::object([("secret", config["secret"].clone()), ("key", key)]))
    }
}

/// No error quotes the secret.
fn key_of(value: &Value, attribute: &str) -> Result<ApiKey> {
    let secret = value[attribute].as_str().unwrap_or_default().trim();
    if secret.starts_with("rk_") {
        return ApiKey::parse(secret).map_err(|why| Diagnostic::invalid(attribute, why));
    }
    if secret.len() < SECRET_CHARS_MIN {
        let detail =
            format!("A new key needs a whole key (rk_…), or at least {SECRET_CHARS_MIN} random characters.");
        return Err(Diagnostic::invalid(attribute, detail));
    }
    // Keys in secret stores were derived with these texts, so they never change.
    let id = blake3::derive_key("rhumb 2026 id of a key from Terraform", secret.as_bytes());
    let derived = blake3::derive_key("rhumb 2026 secret of a key from Terraform", secret.as_bytes());
    Ok(ApiKey::from_random(std::array::from_fn(|at| id[at]), derived))
}

const SECRET: &str = "secret_wo";
/// Only `rhumb key rotate` and the admin API write it.
const ROTATION: &str = "rotation";
const NO_SECRET: &str = "no_secret";
const VERSION: &str = "secret_wo_version";
/// The id is public and the hash is fast, so a short secret could be guessed.
const SECRET_CHARS_MIN: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_stands_for_the_same_key_in_every_release() {
        let key =
            |secret: &str| key_of(&Value::object([(SECRET, secret.into())]), SECRET).map(|it| it.reveal());
        let derived = key("0123456789abcdef0123456789abcdef\n").unwrap();
        assert_eq!(derived, "rk_qfvwq2h3w7p7uoj7_c70DPkgb0INPuP3BKzVDv2KfKjqogSZtASG0DkfhyeK");
        assert_eq!(key(&derived), Ok(derived));
        for bad in ["hunter2", "rk_hunter2hunter2hunter2hunter2hunter2"] {
            assert!(!format!("{:?}", key(bad).unwrap_err()).contains("hunter2"));
        }
    }
}
