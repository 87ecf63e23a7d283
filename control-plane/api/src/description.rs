//! The OpenAPI description.

use super::Api;
use aide::axum::ApiRouter;
use aide::openapi::{OpenApi, SecurityScheme};
use axum::Router;
use axum::routing::get;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) const SECURITY_SCHEME: &str = "token";

/// Adds the description of the routes, which needs no token.
pub(super) fn add(routes: ApiRouter<Arc<Api>>) -> Router<Arc<Api>> {
    let scheme = SecurityScheme::Http {
        scheme: "bearer".to_owned(),
        bearer_format: None,
        description: Some("An API token from `rhumb access api-token create`.".to_owned()),
        extensions: Default::default(),
    };
    let mut description = OpenApi::default();
    let router = routes.finish_api_with(&mut description, |it| {
        it.title("Rhumb admin API")
            .version(env!("CARGO_PKG_VERSION"))
            .security_scheme(SECURITY_SCHEME, scheme)
    });
    let mut description = json!(description);
    simplify(&mut description);
    // Generators of clients take the order of arguments from this.
    description.sort_all_objects();
    // OpenAPI has no wildcards. Generated clients escape the slashes in an id, which is accepted too.
    let text = Bytes::from(format!("{description:#}").replace("/{*", "/{"));
    let respond = move || std::future::ready(([(CONTENT_TYPE, "application/json")], text.clone()));
    router.route("/v1/openapi.json", get(respond))
}

/// Rewrites schemas into the forms that generators of clients understand.
fn simplify(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(simplify),
        Value::Object(schema) => {
            // An absent field is neither null nor empty, and in a patch the difference matters.
            if schema
                .get("default")
                .is_some_and(|it| it.is_null() || it.is_object() || it.is_array() || it == "")
            {
                schema.remove("default");
            }
            if let Some(Value::Object(patterns)) = schema.remove("patternProperties") {
                for (pattern, values) in patterns {
                    schema.insert("propertyNames".to_owned(), json!({"pattern": pattern}));
                    schema.insert("additionalProperties".to_owned(), values);
                }
            }
            if let Some(Value::Object(fields)) = schema.get_mut("properties") {
                fields.values_mut().filter(|field| **field == true).for_each(|any| *any = json!({}));
            }
            // Parameters come in the order of a struct's fields, which must not change the arguments of a client.
            if let Some(Value::Array(parameters)) = schema.get_mut("parameters") {
                for query in parameters.split_mut(|it| it["in"] != "query") {
                    query.sort_by(|one, other| one["name"].as_str().cmp(&other["name"].as_str()));
                }
            }
            schema.values_mut().for_each(simplify);
        }
        _ => {}
    }
}
