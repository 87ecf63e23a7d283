//! Tests a replica with requests like those of clients: a long prompt, a stream, tools, adapters, and a transfer.

use super::proof::Reply;
use super::{ServerProbe, TEST_MAX};
use crate::base::servers::Use;
use bytes::Bytes;
use routing::Test;
use routing::workload::{Feature, Workload};
use stock::prefill::with_fields;
use types::ModelName;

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
        self.try_adapters(model, used, &workload).await?;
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
        let Some(predecessor) = self.predecessor(&table, &servers) else { return Ok(()) };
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

const STREAM: &str = r#""stream":true"#;
const TOOLS: &str = r#""tools":[{"type":"function","function":{"name":"wait","description":"Waits.","parameters":{"type":"object","properties":{}}}}]"#;
