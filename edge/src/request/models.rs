//! `GET /v1/models`: the models that a key may use.

use crate::Edge;
use crate::network::client::Client;
use crate::request::admit;
use crate::request::stop::Stop;
use crate::request_record::Record;
use crate::tables::tenants::Caller;
use openai::models::{Model, ModelList};
use serde::Serialize;
use std::collections::BTreeSet;
use types::{ModelName, UnixMs};

pub(crate) async fn list(
    edge: &Edge,
    client: &mut Client,
    caller: &Caller,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let table = edge.routing_table()?;
    let names: BTreeSet<_> = table.models.keys().chain(caller.aliases()).map(ModelName::as_str).collect();
    let listed = |name| Some(Model::new(name, seconds(admit::model(&table, caller, name).ok()?.1.created)));
    let models = names.into_iter().filter_map(listed).collect();
    answer(client, record, &ModelList::new(models)).await
}

pub(crate) async fn show(
    edge: &Edge,
    client: &mut Client,
    caller: &Caller,
    record: &mut Record<'_>,
    name: &str,
) -> Result<(), Stop> {
    let (_, model) = admit::model(&*edge.routing_table()?, caller, name)?;
    answer(client, record, &Model::new(name, seconds(model.created))).await
}

async fn answer(client: &mut Client, record: &mut Record<'_>, body: &impl Serialize) -> Result<(), Stop> {
    let json = serde_json::to_vec(body).expect("strings and numbers always serialise");
    client.answer_json(200, record.request_id(), json.into()).await?;
    record.complete();
    Ok(())
}

/// The API counts in seconds.
fn seconds(time: UnixMs) -> u64 {
    time.0 / 1000
}
