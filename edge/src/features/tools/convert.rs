//! Has the tenant's converter return the text of a file. An edge parses no PDF itself, because it holds everyone's keys.

use super::bill::{CallBill, Charge};
use super::table;
use crate::Edge;
use crate::base::origin::Origin;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::Caller;
use crate::base::{parse, random};
use crate::steps::authorize::Proof;
use bytes::Bytes;
use mcp::{Endpoint, Failure, Output, Session};
use std::sync::Arc;
use telemetry::dependency::Service;
use types::RequestId;
use types::intent::{Serves, Tool};
use usage::{Outcome, Record};

pub(crate) enum Unconverted {
    NoConverter,
    Refused(Refusal),
    Unreachable,
    /// It has responded with an error, or with too much.
    Rejected,
}

/// Also returns the bill, which the job has to write.
pub(crate) async fn to_text(
    edge: &Arc<Edge>,
    proof: &Proof,
    origin: Origin,
    filename: &str,
    content: &Bytes,
) -> (Result<String, Unconverted>, Option<Record>) {
    let admitted = async {
        let caller = edge.check_again(proof, origin).map_err(Unconverted::Refused)?;
        let mut tools = edge.tools.of_tenant(&caller).into_iter();
        let is_converter = |tool: &Tool| {
            tool.serves == Some(Serves::Convert) && table::access(&caller).obstacle(tool).is_none()
        };
        let known = tools.find(|known| is_converter(&known.tool)).ok_or(Unconverted::NoConverter)?;
        let bill = CallBill::open(edge, &caller, Charge::for_tool(&known.tool))
            .await
            .map_err(Unconverted::Refused)?;
        Ok((caller, known, bill))
    };
    let (caller, known, mut bill) = match admitted.await {
        Ok(admitted) => admitted,
        Err(unconverted) => return (Err(unconverted), None),
    };
    bill.note_sent();
    let output = call(&known.tool, &caller, filename, content).await;
    let (name, uses) = (known.tool.name.as_str(), &edge.telemetry);
    match &output {
        Ok(_) => uses.lock().dependencies.worked(Service::ToolResponds, name, &caller.tenant),
        Err(why) => {
            uses.lock().dependencies.failed(Service::ToolResponds, name, &caller.tenant, &why.to_string());
        }
    }
    let text = match output {
        Ok(Output { text, is_error: false }) => Ok(text),
        Ok(_) | Err(Failure::TooLarge) => Err(Unconverted::Rejected),
        Err(_) => Err(Unconverted::Unreachable),
    };
    let (outcome, label) =
        if text.is_ok() { (Outcome::Complete, "succeeded") } else { (Outcome::Failed, "failed") };
    edge.metrics.tool_calls.with_label_values(&[name, label]).inc();
    (text, bill.close(outcome))
}

async fn call(tool: &Tool, caller: &Caller, filename: &str, content: &Bytes) -> Result<Output, Failure> {
    let filename = filename.to_owned();
    let uri =
        parse::read(&caller.tenant, content, move |content| vectors::text::data_uri(&filename, content))
            .await;
    let session = Session::open(Endpoint::new(tool, table::headers(caller))?).await?;
    let arguments = serde_json::Map::from_iter([(Serves::Convert.argument().to_owned(), uri.into())]);
    let id = RequestId::from_random(random::bytes()).to_string();
    session.call(tool.calls.first().cloned().unwrap_or_default(), arguments, id).await
}
