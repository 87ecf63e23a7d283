//! `rhumb node test`: lets an edge try what works through a server, because only edges have its key and the way to it.

use crate::commands::ClusterOptions;
use crate::commands::cluster::{Cluster, explained, not_there};
use crate::explain::learned_shown;
use crate::failure::Problems;
use crate::say::say;
use crate::table::{printable, table};
use anyhow::{Context, bail};
use clap::Args;
use client::operator::processes::{Process, ProcessAnswer};
use identity::Role;
use serde_json::Value;
use std::time::{Duration, Instant};
use stock::checkup::Check;
use types::intent::{NodeKey, Resource, ResourceId};
use types::{ModelName, RegionName};

#[derive(Debug, Args)]
pub struct Test {
    /// REGION/NODE
    name: NodeKey,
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
    pub fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let model = self.model(&cluster)?;
        let (edge, mut answer) = self.start(&cluster, &model)?;
        let (id, end) = (answer.next, Instant::now() + WAIT_MAX);
        if answer.status == RUNNING {
            say!(
                "testing model {model} of node/{} from edge {}; this takes up to a minute",
                self.name,
                edge.host
            );
        }
        while answer.status == RUNNING && Instant::now() < end {
            std::thread::sleep(ASK_EVERY);
            answer = cluster.ask(async || edge.test_server(&self.name, &model, id).await)?;
        }
        match answer.status {
            ENDED => {}
            RUNNING => bail!("edge {} has not finished the test in time", edge.host),
            _ => {
                let reason = printable(&String::from_utf8_lossy(&answer.body));
                bail!("edge {} cannot test node/{}: {reason}", edge.host, self.name)
            }
        }
        let report = serde_json::from_slice(&answer.body).context("the edge's report is not valid")?;
        let mut report = Value::Object(report);
        report["edge"] = edge.host.to_string().into();
        self.at.output.print(&report, || shown(&report))?;
        let is_bad = |check: &&Value| {
            let is_required = self.require.iter().any(|required| check["check"] == required.as_str());
            check["result"] == "fails" || is_required && check["result"] != "works"
        };
        let bad: Vec<_> = checks(&report).filter(is_bad).map(|check| text(&check["check"])).collect();
        if !bad.is_empty() {
            bail!("node/{} did not pass: {}", self.name, bad.join(", "));
        }
        Ok(())
    }

    fn model(&self, cluster: &Cluster) -> anyhow::Result<ModelName> {
        let id = ResourceId::Node(self.name.clone());
        let Some(Resource::Node(node)) = cluster.read(&[&id.to_string()])?.remove(&id).map(|it| it.resource)
        else {
            return Err(not_there(&id));
        };
        let Some(server) = node.server() else {
            let next = "name a server, as `rhumb status` lists them; `rhumb load` sends requests to built-in engines";
            return Err(Problems::one(format!("{id} is a region agent, not a server"), next));
        };
        let names = server.models.iter().map(ModelName::as_str).collect::<Vec<_>>().join(", ");
        let problem = match (&self.model, &server.models[..]) {
            (Some(model), models) if models.contains(model) => return Ok(model.clone()),
            (None, [only]) => return Ok(only.clone()),
            (Some(model), _) => format!("{id} does not serve {model}"),
            (None, models) => format!("{id} serves {} models", models.len()),
        };
        Err(Problems::one(problem, format!("name one with `--model`: {names}")))
    }

    /// Asks the nearest edge that knows how to test. Returns it with its first answer.
    fn start(&self, cluster: &Cluster, model: &ModelName) -> anyhow::Result<(Process, ProcessAnswer)> {
        let mut edges = cluster.run(cluster.operator.processes());
        edges.retain(|it| {
            it.role == Role::Edge && self.from.as_ref().is_none_or(|from| it.host.region == *from)
        });
        edges.sort_by_key(|edge| edge.host.region != self.name.region);
        if edges.is_empty() {
            return Err(Problems::one("no such edge reaches a voter", "`rhumb host list` shows all hosts"));
        }
        for edge in edges {
            let answer = cluster.run(edge.test_server(&self.name, model, 0)).map_err(explained)?;
            if answer.status != TOO_OLD {
                return Ok((edge, answer));
            }
        }
        let problem = "the edges or their voters run a release that cannot test servers";
        Err(Problems::one(
            problem,
            "update them with `rhumb upgrade`; `rhumb host list` shows their releases",
        ))
    }
}

fn shown(report: &Value) -> String {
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
        table(["CHECK", "RESULT", "DETAIL"].map(str::to_owned), rows),
        learned_shown(report)
    )
}

fn checks(report: &Value) -> impl Iterator<Item = &Value> {
    report["checks"].as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    printable(value.as_str().unwrap_or_default())
}

const ENDED: u32 = 200;
const RUNNING: u32 = 202;
const TOO_OLD: u32 = 404;
const ASK_EVERY: Duration = Duration::from_millis(200);
/// Edges end a test after 50 s.
const WAIT_MAX: Duration = Duration::from_secs(58);
