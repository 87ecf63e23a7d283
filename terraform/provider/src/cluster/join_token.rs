//! The resource `rhumb_join_token`: keeps a token valid in the cluster, which only gets its digest.

use super::holder::{Holder, USUAL_TERMS};
use super::wait::{TIMEOUT, Wait};
use super::{Secret, parsed};
use crate::api::Error;
use crate::protocol::{Attribute, Change, Diagnostic, Plan, Resource, Result, Schema, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use http::Method;
use operator::join_token::{Row, SILENT_SECONDS_MIN, Terms};
use operator::moment;
use serde_json::json;
use terminal::duration;

pub(super) struct JoinToken;

#[async_trait]
impl Resource for JoinToken {
    fn schema(&self) -> Schema {
        let text = |name, description| Attribute::optional(name, Type::String, description);
        let own = [
            text("secret_wo", "Instead of the provider's secret.").write_only(),
            Attribute::optional(
                "uses",
                Type::Number,
                "How many hosts a group may have at a time. Default: 1.",
            ),
            text(
                "expire_after",
                "Removes hosts after this much silence, or `never`. Default with `uses`: `1h`.",
            ),
            text("valid_for", "An apply renews it when less than half of this is left. Default: `365d`."),
            Attribute::computed("id", Type::String, "As in `rhumb access token list`."),
            Attribute::computed("expires_unix_ms", Type::Number, "When it expires."),
            Attribute::computed("withdrawn", Type::Bool, "True if the cluster no longer has it."),
        ];
        let holder = Holder::attributes().map(Attribute::forces_replacement);
        Schema::new("Registers a token with which hosts join.", holder.into_iter().chain(own))
    }

    fn validate(&self, config: &Value) -> Result<()> {
        let terms = Holder::read(config).and(terms(config))?;
        if terms.uses == 1 && config["uses"].is_known() && terms.silent_seconds().is_some() {
            return Err(Diagnostic::invalid("expire_after", "is for groups; set `uses` above 1"));
        }
        Ok(())
    }

    fn outlasts_the_cluster(&self) -> bool {
        true
    }

    async fn plan(&self, provider: &Provider, plan: &mut Plan) -> Result<()> {
        let Plan { prior, config, planned, replaced_by, warnings } = plan;
        if config.is_null() {
            return Ok(());
        }
        let secret = Secret::given(config, "secret_wo", provider)?;
        let Some(id) = prior["id"].as_str().filter(|_| replaced_by.is_empty()) else { return Ok(()) };
        if secret
            .zip(Holder::read(config)?)
            .is_some_and(|(secret, it)| it.token(&secret).digest().short() != id)
        {
            planned.set("id", Value::Unknown);
            replaced_by.push("id".to_owned());
        } else if prior["withdrawn"] == true.into() {
            warnings.push(withdrawn(id));
        } else if planned != prior
            || is_due(prior["expires_unix_ms"].as_number().unwrap_or(0), &terms(config)?)
        {
            planned.set("expires_unix_ms", Value::Unknown);
        }
        Ok(())
    }

    async fn read(&self, provider: &Provider, state: &Value) -> Result<Value> {
        let (found, mut state) = (provider.api()?.find::<Row>(&path(state)).await?, state.clone());
        // Null would plan to create it, and so bring back a token that has leaked.
        state.set("withdrawn", found.is_none());
        let Some(row) = found else { return Ok(state) };
        state.set("expires_unix_ms", row.expires_unix_ms.0);
        if row.uses != terms(&state)?.uses {
            state.set("uses", u64::from(row.uses));
        }
        if row.expire_after_seconds != terms(&state)?.silent_seconds() {
            state.set(
                "expire_after",
                row.expire_after_seconds.map_or("never".to_owned(), |it| format!("{it}s")),
            );
        }
        Ok(state)
    }

    async fn create(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        let secret = Secret::known(Secret::given(&change.config, "secret_wo", provider)?)?;
        let holder =
            Holder::read(&change.config)?.ok_or_else(|| Diagnostic::new("an argument is unknown", ""))?;
        let (api, terms) = (provider.api()?, terms(&change.config)?);
        let new = json!(holder.registration(&secret, terms));
        // The same apply may still be founding the cluster.
        let row: Row =
            Wait::new(provider, TIMEOUT).reach(|| api.send(Method::POST, PATH, Some(&new))).await?;
        change.planned.set("id", row.id.as_str());
        change.planned.set("withdrawn", false);
        // The founding, or an apply that was interrupted, has registered it with terms of its own.
        let is_alike = (row.uses, row.expire_after_seconds) == (terms.uses, terms.silent_seconds())
            && seconds_left(row.expires_unix_ms.0) <= terms.valid_seconds + super::CLOCK_SKEW.as_secs();
        if is_alike && !is_due(row.expires_unix_ms.0, &terms) {
            change.planned.set("expires_unix_ms", row.expires_unix_ms.0);
            return Ok(());
        }
        self.update(provider, change).await
    }

    async fn update(&self, provider: &Provider, Change { config, planned, .. }: &mut Change) -> Result<()> {
        if planned["expires_unix_ms"].is_known() {
            return Ok(());
        }
        let (api, path, terms) = (provider.api()?, path(planned), json!(terms(config)?));
        let row: Row =
            Wait::new(provider, TIMEOUT).reach(|| api.send(Method::PUT, &path, Some(&terms))).await?;
        planned.set("expires_unix_ms", row.expires_unix_ms.0);
        Ok(())
    }

    async fn delete(&self, provider: &Provider, Change { prior, warnings, .. }: &mut Change) -> Result<()> {
        match provider.api()?.send::<Row>(Method::DELETE, &path(prior), None).await {
            Err(Error::Unreachable(cause)) => {
                let id = prior["id"].as_str().unwrap_or_default();
                let advice =
                    format!("{cause}\n\nIf the cluster comes back, run `rhumb access token withdraw {id}`.");
                warnings
                    .push(Diagnostic::new("the token is not withdrawn, because no voter responds", advice));
            }
            Err(error) if error.code() != "not_found" => return Err(error.into()),
            _ => {}
        }
        Ok(())
    }
}

/// What is unknown has its default.
fn terms(object: &Value) -> Result<Terms> {
    let valid = |text: &str| match duration::parse(text)?.as_secs() {
        seconds @ 1..=VALID_SECONDS_MAX => Ok(seconds),
        _ => Err("must be from 1s to 366d"),
    };
    let silence = |text: &str| match (text != "never").then(|| duration::parse(text)).transpose()? {
        Some(time) if time.as_secs() < SILENT_SECONDS_MIN => Err("must be at least 20s, or never"),
        time => Ok(time.map(|time| time.as_secs())),
    };
    let uses = match &object["uses"] {
        Value::Null | Value::Unknown => Some(USUAL_TERMS.uses),
        given => {
            given.as_number().filter(|uses| *uses == 1 || *uses > 1 && object["host"].as_str().is_none())
        }
    };
    Ok(Terms {
        uses: uses
            .ok_or_else(|| Diagnostic::invalid("uses", "must be a whole number from 1, and 1 with `host`"))?,
        valid_seconds: parsed(object, "valid_for", valid)?.unwrap_or(USUAL_TERMS.valid_seconds),
        expire_after_seconds: parsed(object, "expire_after", silence)?,
    })
}

fn is_due(expires_unix_ms: u64, terms: &Terms) -> bool {
    2 * seconds_left(expires_unix_ms) < terms.valid_seconds
}

fn seconds_left(expires_unix_ms: u64) -> u64 {
    expires_unix_ms.saturating_sub(moment::now().0) / 1_000
}

fn path(object: &Value) -> String {
    format!("{PATH}/{}", object["id"].as_str().unwrap_or_default())
}

fn withdrawn(id: &str) -> Diagnostic {
    Diagnostic::new(
        format!("no host can join with token {id}"),
        "An admin has withdrawn it, also by removing its host, rotating the CA or restoring a backup, or it expired \
         more than a week ago. Raise `serial` for a new token. If this one has not leaked, `-replace` registers it \
         again.",
    )
}

const PATH: &str = "/join-tokens";
/// As voters allow it.
const VALID_SECONDS_MAX: u64 = 366 * 86_400;
