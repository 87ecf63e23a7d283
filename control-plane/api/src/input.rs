//! What handlers take from a request. Unlike axum's own extractors, these fail with the API's JSON errors.

use super::error::{Code, Error, Result};
use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::operation::{ParamLocation, add_parameters, parameters_from_schema};
use axum::extract::{self, FromRequest, FromRequestParts, Request};
use http::request::Parts;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::cell::LazyCell;
use std::time::Duration;
use types::UnixMs;
use types::intent::Revision;

pub(super) struct Path<T>(pub(super) T);

pub(super) struct Query<T>(pub(super) T);

/// A JSON object, whatever `content-type` says: `curl -d` calls everything a form.
pub(super) struct Body<T>(pub(super) T);

/// The revision that the caller has last seen.
pub(super) struct IfMatch(pub(super) Option<Revision>);

macro_rules! parameters {
    ($($type:ident: $described_as:ident,)*) => {$(
        impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for $type<T> {
            type Rejection = Error;

            async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
                let parsed = extract::$type::from_request_parts(parts, state).await;
                parsed.map(|parsed| Self(parsed.0)).map_err(|bad| Code::InvalidRequest.because(bad.body_text()))
            }
        }

        impl<T: JsonSchema> OperationInput for $type<T> {
            fn operation_input(context: &mut GenContext, operation: &mut Operation) {
                describe::<T>(context, operation, ParamLocation::$described_as);
            }
        }
    )*};
}

parameters! {
    Path: Path,
    Query: Query,
}

impl<T: DeserializeOwned + JsonSchema, S: Sync> FromRequest<S> for Body<T> {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        parse(&read(request.into_body()).await?).map(Self)
    }
}

impl<T: JsonSchema> OperationInput for Body<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        axum::Json::<T>::operation_input(context, operation);
    }
}

impl<S: Sync> FromRequestParts<S> for IfMatch {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        let Some(text) = header(parts, "If-Match")?.filter(|text| *text != "*") else {
            return Ok(Self(None));
        };
        // Proxies that compress make an ETag weak, and people leave out the quotes.
        let number = text.trim_start_matches("W/").trim_matches('"');
        let revision = number.parse().ok().filter(|_| !number.starts_with('+')).map(Revision);
        let bad = || Code::InvalidRequest.because("If-Match: must be one ETag, such as \"42\"");
        revision.map(|revision| Self(Some(revision))).ok_or_else(bad)
    }
}

impl OperationInput for IfMatch {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        #[derive(JsonSchema)]
        #[allow(dead_code, reason = "only its schema is used")]
        struct Headers {
            /// The `ETag` of an earlier response. The change fails with 412 if the resource has changed since.
            #[schemars(rename = "If-Match", with = "String", default, pattern(r#"^(\*|(W/)*"*[0-9]+"*)$"#))]
            revision: String,
        }
        describe::<Headers>(context, operation, ParamLocation::Header);
    }
}

pub(super) fn describe<T: JsonSchema>(
    context: &mut GenContext,
    operation: &mut Operation,
    at: ParamLocation,
) {
    let schema = T::json_schema(&mut context.schema);
    let parameters = parameters_from_schema(context, schema, at);
    add_parameters(context, operation, parameters);
}

/// Handlers of writes read no query, and `?dry_run=true` must not delete anything.
pub(super) fn reject_query_of_write(parts: &Parts) -> Result<()> {
    match parts.uri.query().filter(|query| !query.is_empty() && !parts.method.is_safe()) {
        Some(_) => Err(Code::InvalidRequest.because(format!("{} takes no query parameters", parts.method))),
        None => Ok(()),
    }
}

/// A time in seconds, by mistake, is in 1970.
pub(super) fn in_future(field: &str, time: Option<UnixMs>) -> Result<()> {
    match time.filter(|time| *time <= raft::now()) {
        Some(_) => {
            Err(Code::InvalidValue.because(format!("{field}: is in the past; it counts milliseconds")))
        }
        None => Ok(()),
    }
}

/// A header that may appear once.
pub(super) fn header<'a>(parts: &'a Parts, name: &str) -> Result<Option<&'a str>> {
    let mut values = parts.headers.get_all(name).into_iter().map(http::HeaderValue::to_str);
    match (values.next().transpose(), values.next()) {
        (Ok(value), None) => Ok(value),
        _ => Err(Code::InvalidRequest.because(format!("{name}: must appear once, in ASCII"))),
    }
}

pub(super) async fn read(body: axum::body::Body) -> Result<bytes::Bytes> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(Code::BodyTooLarge.because(format!("the body is longer than {BODY_BYTES_MAX} bytes")))
        }
        Ok(Err(error)) => Err(Code::InvalidRequest.because(format!("cannot read the body: {error}"))),
        Err(_) => {
            Err(Code::RequestTimeout.because(format!("the body did not arrive within {BODY_TIMEOUT:?}")))
        }
    }
}

/// Also returns the body as a value, which is the same however the JSON was spelled.
pub(super) fn parse_with_value<T: DeserializeOwned + JsonSchema>(bytes: &[u8]) -> Result<(T, Value)> {
    // Windows PowerShell writes a byte order mark.
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let value: Value = serde_json::from_slice(bytes)
        .map_err(|bad| Code::InvalidJson.because(format!("the body is not valid JSON: {bad}")))?;
    if !value.is_object() {
        return Err(Code::InvalidJson.because("the body must be a JSON object"));
    }
    // From the bytes again, because the value has lost fields that appear twice.
    let parsed = serde_path_to_error::deserialize(&mut serde_json::Deserializer::from_slice(bytes));
    let parsed = parsed.map_err(|bad| Code::InvalidValue.because(bad))?;
    // Serde also reads an array as a struct, by position, so `"limits": [5]` would set some limit.
    let schema = LazyCell::new(|| schemars::schema_for!(T).to_value());
    let is_misplaced = |parent: &str, name: &str, field: &Value| {
        let is_list = |_: &str, other: &str, schema: &Value| match schema.get("properties") {
            // The keys of a map are the user's own, so the schema only knows the name of the map.
            None if other == parent && schema["type"] == "object" => {
                find("", schema, &|_, keyword, _| keyword == "items").is_some()
            }
            _ => other == name && schema.get("items").is_some(),
        };
        field
            .as_array()
            .is_some_and(|items| items.iter().any(Value::is_array) || find("", &schema, &is_list).is_none())
    };
    match find("", &value, &is_misplaced) {
        Some(name) => Err(Code::InvalidValue.because(format!("{name}: has an array in place of an object"))),
        None => Ok((parsed, value)),
    }
}

/// The name of the first field, at any depth, that fits. `fits` gets the name of the field around it first.
fn find<'a>(parent: &str, value: &'a Value, fits: &dyn Fn(&str, &str, &Value) -> bool) -> Option<&'a str> {
    match value {
        Value::Array(items) => items.iter().find_map(|item| find(parent, item, fits)),
        Value::Object(fields) => fields.iter().find_map(|(name, field)| {
            fits(parent, name, field).then_some(name.as_str()).or_else(|| find(name, field, fits))
        }),
        _ => None,
    }
}

fn parse<T: DeserializeOwned + JsonSchema>(bytes: &[u8]) -> Result<T> {
    Ok(parse_with_value(bytes)?.0)
}

/// Some thousands of resources in one write.
const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::Resource;

    #[test]
    fn arrays_are_accepted_only_where_lists_are() {
        let is_accepted = |body: &str| parse::<Resource>(body.as_bytes()).is_ok();
        assert!(is_accepted(
            r#"{"domain": {"name": "a.example", "residency": {"eu": ["eu-west"], "limits": ["x"]}}}"#
        ));
        assert!(is_accepted(
            r#"{"tenant": {"name": "a", "model_limits": {"m": {"requests_per_minute": 5}}}}"#
        ));
        assert!(!is_accepted(r#"{"tenant": {"name": "a", "model_limits": {"m": [5]}}}"#));
        assert!(!is_accepted(r#"{"tenant": {"name": "a", "limits": [5]}}"#));
    }
}
