//! Tests a replica with requests like those of clients: a long prompt, a stream, tools, adapters, and a transfer.

use super::proof::Reply;
use super::{INTERVAL, ServerProbe, TEST_MAX};
use crate::base::network::upstream::UpstreamError;
use crate::base::servers::Use;
use bytes::Bytes;
use routing::workload::{Feature, Workload};
use routing::{Adapter, Test};
use std::time::Duration;
use stock::hosted::{ENDED_WHILE_LOADING, ENGINE_RESPONDS, LOADS_ADAPTER, TOO_LATE};
use stock::prefill::with_fields;
use tokio::time::{Instant, sleep};
use types::{ModelName, header};

/// Why a replica has not passed. Without a reason, it is tested again.
pub(super) type NotPassed = (Test, Option<String>);

impl ServerProbe<'_> {
    /// A new replica must do what its predecessors have done. One that `has_worked` must still take its own longest prompt.
    pub(super) async fn try_workload(
        self,
        model: &ModelName,
        used: Use,
        has_worked: bool,
    ) -> Result<(), NotPassed> {
        if has_worked {
            let own = self.server.facts().workload.clone();
            return self.try_long_prompt(model, used, &own).await;
        }
        let table = self.edge.routing_table.load_full().unwrap_or_default();
        let workload = self.edge.servers.inherited_workload(&table, self.key);
        self.try_long_prompt(model, used, &workload).await?;
        for feature in workload.features(self.edge.clock.now()) {
            self.try_feature(model, used, feature).await?;
        }
        for adapter in workload.adapters().iter().filter(|it| table.adapters.contains_key(&it.name)) {
            self.try_adapter(model, used, adapter).await?;
        }
        if workload.needs_transfer && self.server.is_dependent() {
            self.try_transfer(model, used).await?;
        }
        Ok(())
    }

    async fn try_long_prompt(
        self,
        model: &ModelName,
        used: Use,
        workload: &Workload,
    ) -> Result<(), NotPassed> {
        let Some(prompt) = workload.long_prompt() else { return Ok(()) };
        let (content_type, body) = used.request_for(&self.server.request_name(model, None), &prompt, 1);
        match self.try_request(used.path(), content_type, body).await {
            // An operator may shorten the context, and a CPU may need minutes.
            Reply::Rejected(..) | Reply::Unsupported(_) | Reply::Busy => Ok(()),
            reply => judge(reply, "a prompt as long as those of clients"),
        }
    }

    /// Clients may have used the feature in another way. So a failure counts only if a predecessor passes the same test.
    async fn try_feature(self, model: &ModelName, used: Use, feature: Feature) -> Result<(), NotPassed> {
        let (fields, subject) = match (feature, used) {
            (Feature::Stream, Use::Chat | Use::Completions) => (STREAM, "a stream"),
            (Feature::Tools, Use::Chat) => (TOOLS, "tools"),
            _ => return Ok(()),
        };
        let Err(failure) = judge(self.try_fields(model, used, fields).await, subject) else { return Ok(()) };
        let table = self.edge.routing_table.load_full().unwrap_or_default();
        let servers = self.edge.servers.all();
        let predecessor = table.predecessors.get(self.key).into_iter().flatten().find_map(|key| {
            let probe =
                ServerProbe { edge: self.edge, key, node: table.nodes.get(key)?, server: servers.get(key)? };
            probe.answering().map(|_| probe)
        });
        let Some(predecessor) = predecessor else { return Ok(()) };
        match predecessor.try_fields(model, used, fields).await {
            Reply::Completed => Err(failure),
            Reply::Busy => Err((Test::Busy, None)),
            Reply::Failed(..) | Reply::Rejected(..) | Reply::Unsupported(_) => Ok(()),
        }
    }

    async fn try_fields(self, model: &ModelName, used: Use, fields: &str) -> Reply {
        let body = self.request_with(model, used, fields);
        let exchanged = self.exchange("POST", used.path(), &[], body, TEST_MAX).await;
        self.reply(used.path(), exchanged.map(|(status, body)| (status, last_chunk(body))))
    }

    fn request_with(self, model: &ModelName, used: Use, fields: &str) -> Bytes {
        let (_, body) = used.request(&self.server.request_name(model, None), 1);
        with_fields(&body.into(), fields).concat().into()
    }

    /// Files that cannot be fetched say nothing about the replica, and must not let one tenant hold a change up.
    async fn try_adapter(self, model: &ModelName, used: Use, adapter: &Adapter) -> Result<(), NotPassed> {
        let residency = self.edge.tenants.residency(&adapter.tenant);
        if residency.regions().is_some_and(|allowed| !allowed.contains(&self.key.region)) {
            return Ok(());
        }
        let body = Bytes::from(used.request(&self.server.request_name(model, Some(adapter.version)), 1).1);
        let headers = [(header::ADAPTER, &*adapter.version.to_string())];
        let subject = format!("the adapter {}", adapter.name);
        let mut given_up = Instant::now() + TEST_MAX;
        let was_late = self.server.facts().failed_test.clone().filter(|why| why.contains(TOO_LATE));
        let mut late = None;
        while Instant::now() < given_up {
            let exchanged = self.exchange("POST", used.path(), &headers, body.clone(), TEST_MAX).await;
            if let Err(UpstreamError::Unavailable { detail, .. }) = &exchanged {
                // A slow load may still end, and the agent's next try then finds it done. Only one test waits for that.
                let is_late = detail.contains(TOO_LATE);
                if is_late || detail == LOADS_ADAPTER {
                    if was_late.is_some() {
                        return Err((Test::Failed, was_late));
                    }
                    if is_late {
                        given_up = given_up.min(Instant::now() + LATE_LOAD_GRACE);
                        late = Some(exchanged);
                    }
                    sleep(INTERVAL).await;
                    continue;
                }
                if ![ENDED_WHILE_LOADING, ENGINE_RESPONDS].iter().any(|it| detail.contains(it)) {
                    return Ok(());
                }
            }
            return judge(self.reply(used.path(), exchanged), &subject);
        }
        late.map_or(Ok(()), |exchanged| judge(self.reply(used.path(), exchanged), &subject))
    }

    /// Sends one request to this replica and to one of the other role. It waits until there is one.
    async fn try_transfer(self, model: &ModelName, used: Use) -> Result<(), NotPassed> {
        let table = self.edge.routing_table.load_full().unwrap_or_default();
        let servers = self.edge.servers.all();
        let own = &self.server.config;
        let all = servers.iter().filter_map(|(key, server)| {
            Some(ServerProbe { edge: self.edge, key, node: table.nodes.get(key)?, server })
        });
        let partners = all.filter(|it| {
            let other = &it.server.config;
            (&other.models, other.version) == (&own.models, own.version)
                && other.is_prefill() != own.is_prefill()
                && it.server.is_dependent()
                && it.answering().is_some()
                && table.are_neighbours(it.key, self.key)
                && !table.is_drained(it.key)
        });
        // New settings may fit only each other.
        let partner = partners.max_by_key(|it| (table.predecessors.contains_key(it.key), fastrand::u32(..)));
        let partner = partner.ok_or((Test::Busy, None))?;
        let prefill = if own.is_prefill() { self } else { partner };
        let room = prefill.server.new_room(prefill.node);
        tokio::try_join!(self.try_half(model, used, &room), partner.try_half(model, used, &room)).map(drop)
    }

    async fn try_half(self, model: &ModelName, used: Use, room: &str) -> Result<(), NotPassed> {
        let body = self.request_with(model, used, room);
        let exchanged = self.exchange_unchanged("POST", used.path(), &[], body, TEST_MAX).await;
        judge(self.reply(used.path(), exchanged), "a transfer of the KV cache")
    }
}

pub(super) fn judge(reply: Reply, subject: &str) -> Result<(), NotPassed> {
    let (test, why) = match reply {
        Reply::Completed => return Ok(()),
        Reply::Busy => return Err((Test::Busy, None)),
        Reply::Failed(test, why) => (test, why),
        Reply::Rejected(why, _) | Reply::Unsupported(why) => (Test::Failed, why),
    };
    Err((test, Some(format!("with {subject}, {why}"))))
}

/// The chunk of a stream that would have its error. Any other body stays as it is.
fn last_chunk(body: Bytes) -> Bytes {
    let data = body.rsplit(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(b"data:"));
    let last = data.map(<[u8]>::trim_ascii).find(|data| *data != b"[DONE]");
    last.map(|chunk| body.slice_ref(chunk)).unwrap_or(body)
}

/// How long a load may go on after the agent has given it up. The test must end before the replica counts as stalled.
const LATE_LOAD_GRACE: Duration = Duration::from_secs(15);
const STREAM: &str = r#""stream":true"#;
const TOOLS: &str = r#""tools":[{"type":"function","function":{"name":"wait","description":"Waits.","parameters":{"type":"object","properties":{}}}}]"#;
