//! Carries out what admins ask of this edge in the stores. Only a voter passes such a call on; the admin port has no way to.

use crate::Edge;
use crate::features::gpu_jobs;
use crate::features::transcripts::export::Exports;
use crate::features::transcripts::{stock, writer};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use types::admin::store_call::StoreCall;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) async fn answer(edge: Arc<Edge>, exports: Arc<Exports>, call: StoreCall) -> Result<Bytes, String> {
    if !edge.stores.follower_state().is_current {
        return Err("the edge has not received the latest changes; try again in a moment".to_owned());
    }
    let late = |_| format!("its store has not responded within {} s", CALL_MAX.as_secs());
    tokio::time::timeout(CALL_MAX, run(&edge, &exports, call))
        .await
        .map_err(late)?
        .map_err(|error| error.to_string())
}

async fn run(edge: &Arc<Edge>, exports: &Arc<Exports>, call: StoreCall) -> Result<Bytes, AnyError> {
    Ok(match call {
        StoreCall::Flush(tenant) => proto::json::text(&writer::flush(edge, &tenant).await).into(),
        StoreCall::Export(wanted) => proto::json::text(&exports.begin(edge, wanted)?).into(),
        StoreCall::ShowExport(name) => {
            proto::json::text(&stock::find_export(edge, &name).await?.about).into()
        }
        StoreCall::ReadExport { name, offset } => {
            stock::find_export(edge, &name).await?.read(offset..offset.saturating_add(PART_BYTES)).await?
        }
        StoreCall::RemoveExport(name) => {
            stock::find_export(edge, &name).await?.remove().await?;
            Bytes::new()
        }
        StoreCall::BeginJob { name, region, tenant, export } => {
            proto::json::text(&gpu_jobs::begin(edge, name, &region, tenant.as_ref(), export.as_ref()).await?)
                .into()
        }
        StoreCall::ReadJobLog { files, attempt } => gpu_jobs::read_log(edge, &files, attempt).await?,
        StoreCall::OpenJob(files) => gpu_jobs::open(edge, &files).await.map(|_| Bytes::new())?,
        StoreCall::EraseJob(files) => {
            // Many files take longer than a call may. They go all the same, and the operator asks again.
            let edge = edge.clone();
            tokio::spawn(async move { gpu_jobs::erase(&edge, &files).await }).await??;
            Bytes::new()
        }
    })
}

/// Voters wait a little longer.
const CALL_MAX: Duration = Duration::from_secs(4);
/// Less than a response to a voter may have.
const PART_BYTES: u64 = 2 << 20;
