//! Finds the hosted tools of a request, before it is translated.

use super::table::{self, Listed};
use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::calls::vector_stores;
use crate::steps::authorize::Authorized;
use bytes::Bytes;
use futures_util::future::try_join_all;
use openai::BadRequest;
use openai::hosted::{Offer, Wanted};
use std::sync::Arc;
use telemetry::dependency::Service;
use tools::choice::Choice;

/// `read` is that of the request's API.
pub(crate) async fn for_request(
    edge: &Edge,
    caller: &Authorized,
    body: &Bytes,
    read: fn(&[u8]) -> Result<Wanted, BadRequest>,
) -> Result<Arc<Offer>, Refusal> {
    let wanted = parse::read(&caller.tenant, body, read).await?;
    let known = edge.tools.of_tenant(caller);
    let tools = Vec::from_iter(known.iter().map(|known| &known.tool));
    let choice = Choice::new(&wanted, &tools, table::access(caller))?;
    if let Some(ids) = choice.vector_stores() {
        vector_stores::for_search(edge, caller, ids).await?;
    }
    let chosen =
        choice.servers.iter().filter_map(|(_, tool)| known.iter().find(|known| known.tool.name == tool.name));
    let mut listings = Vec::new();
    for known in chosen {
        let name = &known.tool.name;
        let report = move |listed: &Listed| {
            let uses = &mut edge.telemetry.lock().dependencies;
            match listed {
                Ok(_) => uses.worked(Service::ToolResponds, name.as_str(), &caller.tenant),
                Err(why) => {
                    uses.failed(Service::ToolResponds, name.as_str(), &caller.tenant, &why.to_string());
                }
            }
        };
        listings.push(async move {
            edge.tools
                .functions(known, caller, report)
                .await
                .map_err(|_| Refusal::ToolUnavailable(name.clone()))
        });
    }
    let listings = try_join_all(listings).await?;
    Ok(Arc::new(choice.offer(&listings)?))
}
