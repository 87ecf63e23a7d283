//! `GET /v1/models`: the models that a key may use.

use crate::Edge;
use crate::base::network::client::{Api, Client};
use crate::base::refusal::stop::Stop;
use crate::steps::admit;
use crate::steps::authorize::Authorized;
use crate::steps::record::Record;
use openai::messages::models as anthropic;
use openai::models::{Model, ModelList};
use serde::Serialize;
use std::collections::BTreeSet;
use types::{ModelName, UnixMs};

pub(crate) async fn list(
    edge: &Edge,
    client: &mut Client,
    caller: &Authorized,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let table = edge.routing_table()?;
    let names: BTreeSet<_> = table
        .models
        .keys()
        .chain(table.adapters.keys())
        .chain(table.aliases.keys())
        .chain(caller.aliases())
        .map(ModelName::as_str)
        .collect();
    let listed = |name| Some((name, admit::model(&table, caller, name).ok()?.1.created));
    let models = names.into_iter().filter_map(listed);
    match client.api {
        Api::OpenAi => answer(client, record, &ModelList::new(models.map(openai_model).collect())).await,
        Api::Anthropic => {
            answer(client, record, &anthropic::ModelList::new(models.map(anthropic_model).collect())).await
        }
    }
}

pub(crate) async fn show(
    edge: &Edge,
    client: &mut Client,
    caller: &Authorized,
    record: &mut Record<'_>,
    name: &str,
) -> Result<(), Stop> {
    let (_, model) = admit::model(&*edge.routing_table()?, caller, name)?;
    match client.api {
        Api::OpenAi => answer(client, record, &openai_model((name, model.created))).await,
        Api::Anthropic => answer(client, record, &anthropic_model((name, model.created))).await,
    }
}

async fn answer(client: &mut Client, record: &mut Record<'_>, body: &impl Serialize) -> Result<(), Stop> {
    let json = serde_json::to_vec(body).expect("strings and numbers always serialise");
    client.answer_json(200, record.request_id(), &[], json.into()).await?;
    record.complete();
    Ok(())
}

fn openai_model((name, created): (&str, UnixMs)) -> Model {
    Model::new(name, created.0 / 1000)
}

fn anthropic_model((name, created): (&str, UnixMs)) -> anthropic::Model<'_> {
    anthropic::Model::new(name, crate::base::clock::rfc3339(created))
}
