//! `rhumb tool test`: takes the steps of an edge with one tool.

use super::One;
use anyhow::{Context, ensure};
use clap::Args;
use mcp::{Endpoint, Session};
use serde_json::{Map, Value, json};
use terminal::table::table;

#[derive(Debug, Args)]
pub struct Test {
    #[command(flatten)]
    of: One,
    /// Also call this function, which may have effects. Nobody is billed
    #[arg(long, value_name = "NAME")]
    call: Option<String>,
    /// The arguments of that call, such as {"query":"tides"}
    #[arg(long, value_name = "JSON", requires = "call", value_parser = arguments)]
    arguments: Option<Map<String, Value>>,
}

impl Test {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let Self { of: One { name, at }, call, arguments } = self;
        let tool = operator::tool::get(&at.connect().await?, &name).await?.tool;
        let failed = || format!("tool/{name} does not work from this machine");
        let headers = vec![(mcp::TENANT_HEADER, CALLER.to_owned()), (mcp::OWNER_HEADER, CALLER.to_owned())];
        let endpoint = Endpoint::new(&tool, headers).with_context(failed)?;
        let session = Session::open(endpoint).await.with_context(failed)?;
        let functions = session.list().await.with_context(failed)?;
        for call in &tool.calls {
            let function = functions.iter().find(|function| function.name == *call).with_context(|| {
                let names = Vec::from_iter(functions.iter().map(|function| &function.name));
                format!("its server has no function {call}; it has {names:?}")
            })?;
            if let Some(serves) = tool.serves {
                let argument = serves.argument();
                ensure!(
                    function.parameters["properties"].get(argument).is_some(),
                    "{call} has no argument `{argument}`, so it cannot serve {serves}"
                );
            }
        }
        let mut result = None;
        if let Some(call) = call {
            ensure!(tool.calls.contains(&call), "{call} is not among the calls of tool/{name}");
            let id = format!("{CALLER}-{}", operator::moment::now().0);
            let output = session.call(call, arguments.unwrap_or_default(), id).await.with_context(failed)?;
            ensure!(!output.is_error, "the call has failed: {:?}", output.text);
            result = Some(output.text);
        }
        // The server has chosen these texts, so they are escaped for the terminal.
        let cells = |function: &mcp::Function| {
            let is_offered = if tool.calls.contains(&function.name) { "yes" } else { "no" };
            let summary = function.description.lines().next().unwrap_or_default();
            [function.name.escape_debug().to_string(), is_offered.to_owned(), printable(summary)]
        };
        at.output.print(&json!({ "functions": functions, "result": result }), || {
            let listed = table(["FUNCTION", "OFFERED", "DESCRIPTION"], functions.iter().map(cells));
            listed + &result.as_deref().map(|text| format!("\n{}\n", printable(text))).unwrap_or_default()
        })
    }
}

fn printable(text: &str) -> String {
    text.replace(|letter: char| letter.is_control() && letter != '\n', " ")
}

fn arguments(text: &str) -> Result<Map<String, Value>, String> {
    serde_json::from_str(text).map_err(|why| format!("must be a JSON object: {why}"))
}

/// What the server gets in place of a tenant. No tenant can have this name.
const CALLER: &str = "_test";
