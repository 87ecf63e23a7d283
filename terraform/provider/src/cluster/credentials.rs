//! The ephemeral resources `rhumb_join_token` and `rhumb_founding`: the secrets that hosts boot with.

use super::Secret;
use super::holder::{Holder, USUAL_TERMS};
use crate::protocol::{Attribute, Diagnostic, Result, Schema, Source, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use identity::trusted::pin_of;
use std::collections::BTreeSet;
use types::access::{Level, Order, Permissions, Role, Scope, Token};

pub(super) struct JoinToken;

pub(super) struct Founding;

#[async_trait]
impl Source for JoinToken {
    fn schema(&self) -> Schema {
        let own = [
            authority(),
            Attribute::optional("secret", Type::String, "Instead of the provider's.").sensitive(),
            Attribute::computed("token", Type::String, "For `rhumb join`.").sensitive(),
        ];
        let about = "The token that the resource `rhumb_join_token` with the same arguments registers. Needs no cluster.";
        Schema::new(about, Holder::attributes().into_iter().chain(own))
    }

    async fn read(&self, provider: &Provider, config: &Value) -> Result<Value> {
        let pin =
            super::parsed(config, "authority", |pem| pin_of(pem).ok_or("must be a certificate in PEM"))?;
        let token = match (Secret::given(config, "secret", provider)?, Holder::read(config)?, pin) {
            (Some(secret), Some(holder), Some(pin)) => {
                Token { secret: holder.token(&secret), pin }.reveal().into()
            }
            _ => Value::Unknown,
        };
        Ok(with(config, "token", token))
    }
}

#[async_trait]
impl Source for Founding {
    fn schema(&self) -> Schema {
        let voters = Type::list(Type::Object(Holder::attributes().into()));
        Schema::new(
            "The directory for `rhumb join --authority`, with the CA's key. Needs no cluster.",
            [
                authority(),
                Attribute::required(
                    "voters",
                    voters,
                    "As for their join tokens. The first founds the cluster.",
                ),
                Attribute::computed("files", Type::map(Type::String), "The content of each file.")
                    .sensitive(),
            ],
        )
    }

    async fn read(&self, provider: &Provider, config: &Value) -> Result<Value> {
        let (Some(secret), Some(certificate), true) =
            (Secret::from_provider(provider)?, config["authority"].as_str(), config["voters"].is_known())
        else {
            return Ok(with(config, "files", Value::Unknown));
        };
        if !secret.owns(certificate) {
            return Err(Diagnostic::invalid(
                "authority",
                "must be the `certificate` of this secret's `rhumb_authority`",
            ));
        }
        let mut orders = invitations(&secret, &config["voters"]).map_err(|it| it.at("voters"))?;
        let bearer = secret.api_token();
        orders.push(Order::CreateApiToken {
            name: bearer.name,
            digest: bearer.secret.digest(),
            salt: secret.api_token_salt(),
            permissions: Permissions { level: Level::Admin, scope: Scope::Cluster, tenants: None },
            seconds: operator::api_token::LIFE_MAX.as_secs(),
        });
        let files = [
            ("ca.pem", certificate.into()),
            ("ca-key.pem", secret.authority_key().serialize_pem().into()),
            ("tokens.json", tokens_file(&orders).into()),
        ];
        Ok(with(config, "files", Value::object(files)))
    }
}

/// Its keys are sorted, because Terraform compares the text with what an earlier release has written.
fn tokens_file(orders: &[Order]) -> String {
    let mut json = serde_json::json!(orders);
    json.sort_all_objects();
    json.to_string()
}

fn invitations(secret: &Secret, voters: &Value) -> Result<Vec<Order>> {
    let invalid = |why: &str| Diagnostic::invalid("voters", why);
    if ![3, 5].contains(&voters.items().len()) {
        return Err(invalid("a cluster is founded with three or five voters"));
    }
    let mut names = BTreeSet::new();
    let order = |voter| {
        let holder = Holder::read(voter)?.filter(|holder| holder.roles.contains(&Role::ControlPlane));
        let holder = holder.ok_or_else(|| invalid("each must have the role control-plane"))?;
        if !names.insert((holder.region.clone(), holder.host.clone())) {
            return Err(invalid("two have the same region and host"));
        }
        holder.registration(secret, USUAL_TERMS).order().map_err(|error| invalid(&error.to_string()))
    };
    voters.items().iter().map(order).collect()
}

fn authority() -> Attribute {
    Attribute::required("authority", Type::String, "The certificate of the cluster's CA, in PEM.")
}

fn with(config: &Value, name: &str, value: Value) -> Value {
    let mut result = config.clone();
    result.set(name, value);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_tokens_has_sorted_keys() {
        let digest = types::access::Digest::from_content(b"");
        let permissions = Permissions { level: Level::Admin, scope: Scope::Cluster, tenants: None };
        let name = "terraform".parse().unwrap();
        let file =
            tokens_file(&[Order::CreateApiToken { name, digest, salt: digest, permissions, seconds: 1 }]);
        let keys = ["digest", "name", "permissions", "salt", "seconds"];
        assert!(keys.map(|key| file.find(&format!("\"{key}\":")).unwrap()).is_sorted(), "{file}");
    }
}
