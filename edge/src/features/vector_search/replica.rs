//! Has a search replica scan the vector stores of one store. The call is routed as its tenant's, within the store's region,
//! so it fails over and wakes a replica. It keeps to one node for each vector store, which then has that in memory.

use crate::Edge;
use crate::base::decision_log::{Decision, Event};
use crate::base::demand::Counted;
use crate::base::entrance::Entrance;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::authorize::Authorized;
use crate::steps::recipient::{Collected, Destination};
use crate::steps::relay::own::OwnRequest;
use bytes::Bytes;
use daemon::sabotage;
use routing::NoRoute;
use tokio::sync::Semaphore;
use types::intent::Version;
use types::{ModelName, ModelVersion, NodeKey, Priority, RegionName, header};
use vectors::query::{Query, Reply};

pub(super) async fn ask(
    edge: &Edge,
    caller: &Authorized,
    region: &RegionName,
    query: &Query,
) -> Result<Reply, Refusal> {
    let turns = caller.entry.search_turns.get_or_init(|| Semaphore::new(TENANT_SEARCHES_MAX).into());
    let _turn = turns.acquire().await;
    let call = Call { edge, caller, region, query, body: proto::json::text(query).into() };
    let (reply, node) = call.send(None).await?;
    if matches!(reply, Reply::Hits(_)) {
        return Ok(reply);
    }
    // Another node may have the credentials or the mount that this one lacks.
    Ok(call.send(node).await.map_or(reply, |(second, _)| second))
}

struct Call<'a> {
    edge: &'a Edge,
    caller: &'a Authorized,
    region: &'a RegionName,
    query: &'a Query,
    body: Bytes,
}

impl Call<'_> {
    async fn send(&self, excluded: Option<NodeKey>) -> Result<(Reply, Option<NodeKey>), Refusal> {
        let Self { edge, caller, .. } = *self;
        let admitted = self.admit(excluded)?;
        let decision = Decision::unlisted(caller.tenant.clone());
        let request = OwnRequest {
            entrance: Entrance::SearchReplica,
            admitted: &admitted,
            decision: &decision,
            path: Some(header::SEARCH_PATH),
            body: self.body.clone(),
        };
        let mut response = Collected::default();
        let sent = request.send(edge, Destination::Memory(&mut response)).await;
        let node = decision.responding_node();
        caller.decision.add(Event::Searched { step: "scan".into(), node: node.clone(), request: None });
        let reply = match sent {
            Ok(_) => serde_json::from_slice(&response.body).ok(),
            Err(Stop::Refused(Refusal::NoRoute(NoRoute::Residency))) => {
                return Err(self.unavailable(NOT_DEPLOYED));
            }
            Err(Stop::Refused(Refusal::NotServed { .. }) | Stop::Engine { .. } | Stop::ClientGone) => None,
            Err(Stop::Refused(refusal)) => return Err(refusal),
        };
        admitted.counted.iter().for_each(Counted::served);
        let reply = reply.ok_or_else(|| self.unavailable("its search replica has sent no valid reply"))?;
        Ok((reply, node))
    }

    fn unavailable(&self, why: &'static str) -> Refusal {
        Refusal::SearchUnavailable { region: self.region.clone(), why }
    }

    fn admit(&self, excluded: Option<NodeKey>) -> Result<Admitted, Refusal> {
        let Self { edge, caller, region, query, body } = self;
        let table = edge.routing_table()?;
        if !table.placed.contains(&(ModelVersion::SEARCH, (*region).clone())) {
            return Err(self.unavailable(NOT_DEPLOYED));
        }
        let model: ModelName = Version::SEARCH_MODEL.parse().expect("it is a name");
        let regions = vec![(*region).clone()];
        let plan = Plan {
            regions: Some(regions.clone()),
            excluded: excluded.into_iter().collect(),
            ..Plan::default()
        };
        let mut admitted = Admitted {
            tenant: caller.tenant.clone(),
            priority: caller.priority().max(Priority::Standard),
            is_passed_through: true,
            hold: table
                .scaled
                .get(&model)
                .map(|scaled| scaled.hold)
                .filter(|_| !sabotage::is_off("held-searches")),
            ..Admitted::own(edge, model, ModelVersion::SEARCH, body, plan)
        };
        let first = query.vector_stores.first();
        admitted.prefix.adapter = first.map(|it| crc32fast::hash(it.directory.as_bytes()).into());
        admitted.count(edge, &table, Some(&regions));
        Ok(admitted)
    }
}

const NOT_DEPLOYED: &str = "its region has no deployment of rhumb-search";
/// At one edge. It is half of a replica's slots, so one tenant leaves room for others while its vector store is loaded.
const TENANT_SEARCHES_MAX: usize = 4;
