//! `rhumb node test`: lets an edge try what works through a server.

use super::name::NodeArgument;
use crate::commands::ClusterOptions;
use crate::explain::render_dialects;
use anyhow::bail;
use clap::Args;
use operator::node::test;
use serde::Deserialize;
use serde_json::Value;
use stock::checkup::Check;
use terminal::say;
use terminal::table::{printable, table};
use types::{ModelName, RegionName};

#[derive(Debug, Args)]
pub struct Test {
    /// NODE or REGION/NODE, or a replica or pod as `rhumb deployment explain` names it
    name: NodeArgument,
    /// The model to test, if the node has several
    #[arg(long)]
    model: Option<ModelName>,
    /// Region of the edge that sends the requests [default: that of the node, or else any]
    #[arg(long, value_name = "REGION")]
    from: Option<RegionName>,
    /// Also exit with 1 unless these checks work, such as tools,images
    #[arg(long, value_name = "CHECKS", value_delimiter = ',')]
    require: Vec<Check>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Test {
    pub async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let node = &self.name.resolve(&self.at).await?;
        let test = test::Test::start(&cluster, node, self.model.as_ref(), self.from.as_ref()).await?;
        if test.is_running() {
            let (model, edge) = (&test.model, &test.edge.host);
            say!("testing model {model} of node/{node} from edge {edge}; this takes up to a minute");
        }
        let report = test.finish().await?;
        self.at.output.print(&report, || render(&report))?;
        let is_bad = |check: &&Value| {
            let is_required = self.require.iter().any(|required| check["check"] == required.as_str());
            check["result"] == "fails" || is_required && check["result"] != "works"
        };
        let bad: Vec<_> = checks(&report).filter(is_bad).map(|check| text(&check["check"])).collect();
        if !bad.is_empty() {
            bail!("node/{node} did not pass: {}", bad.join(", "));
        }
        Ok(())
    }
}

fn render(report: &Value) -> String {
    let engine = report["engine"].as_str().unwrap_or("an unknown engine");
    let seconds = report["duration_ms"].as_f64().unwrap_or_default() / 1000.0;
    let title = format!(
        "{} on {} ({engine}), tested in {seconds:.1} s\n",
        text(&report["model"]),
        text(&report["node"])
    );
    let rows = checks(report).flat_map(|check| {
        let fix = check["fix"]
            .is_string()
            .then(|| [String::new(), String::new(), format!("fix: {}", text(&check["fix"]))]);
        [["check", "result", "detail"].map(|name| text(&check[name]))].into_iter().chain(fix)
    });
    format!(
        "{title}\n{}{}",
        table(["CHECK", "RESULT", "DETAIL"], rows),
        render_dialects(
            &Vec::deserialize(&report["pinned"]).unwrap_or_default(),
            &Vec::deserialize(&report["learned"]).unwrap_or_default()
        )
    )
}

fn checks(report: &Value) -> impl Iterator<Item = &Value> {
    report["checks"].as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    printable(value.as_str().unwrap_or_default())
}
