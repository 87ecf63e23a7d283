//! The result of `rhumb up`, for scripts and for people.

use crate::layout::{Host, Layout};
use crate::paths::Paths;
use crate::seed::{DOMAIN, TENANT};
use crate::task::{Offer, Task};
use models::built_in;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use terminal::text::quoted;
use types::{ApiKey, ModelName, RegionName};

/// What `rhumb up --json` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Base URL for clients; leads to the nearest edge that is ready.
    pub endpoint: String,
    pub api_key: String,
    pub tenant: String,
    pub model: String,
    /// That model, and those of `--also`.
    #[serde(default)]
    pub models: Vec<Offer>,
    /// Address and port of the name server.
    pub dns: Option<String>,
    /// URL of the web console.
    pub console: Option<String>,
    /// The id of the vector store with the manual, after `--search`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vector_store: Option<String>,
    pub data_dir: PathBuf,
    pub regions: Vec<RegionReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionReport {
    pub name: RegionName,
    /// Base URL for clients.
    pub edge: String,
    pub admin: String,
    pub agent: String,
    /// Null if the region has no voter.
    pub control_plane: Option<String>,
    /// Base URL of that voter's admin API.
    pub admin_api: Option<String>,
}

impl Report {
    pub fn new(layout: &Layout, paths: &Paths, key: &ApiKey, model: &ModelName) -> Self {
        let regions: Vec<RegionReport> = layout.hosts().map(|host| RegionReport::new(&host)).collect();
        Self {
            endpoint: format!("{}/v1", url(layout.anycast()[0])),
            api_key: key.reveal(),
            tenant: TENANT.to_owned(),
            model: model.to_string(),
            models: vec![Offer { name: model.clone(), task: Task::Chat }],
            dns: Some(layout.name_server().name_server().to_string()),
            console: None,
            vector_store: None,
            data_dir: paths.data().to_owned(),
            regions,
        }
    }

    /// For people: the addresses, an example request, and the next commands.
    pub fn summary(&self, rhumb: &Invocation) -> String {
        let names = Vec::from_iter(self.models.iter().map(|it| it.name.as_str())).join(", ");
        let mut text = format!("\nRhumb is up: {names} in {}.\n\n", counted(self.regions.len(), "region"));
        let width = self.regions.iter().map(|region| region.name.as_str().len()).max().unwrap_or(0);
        let Self { endpoint, api_key, .. } = self;
        let width = width.max(ANYWHERE.len());
        text += &format!("  {ANYWHERE:width$}  {endpoint}  (always leads to the nearest edge)\n");
        for RegionReport { name, edge, .. } in &self.regions {
            text += &format!("  {:width$}  {edge}\n", name.as_str());
        }
        if let Some((address, port)) = self.dns.as_ref().and_then(|dns| dns.split_once(':')) {
            text += &format!("  {:width$}  dig @{address} -p {port} {DOMAIN}\n", "by name");
        }
        if let Some(console) = &self.console {
            text += &format!("\nOpen the console:\n\n  {console}\n");
        }
        text += "\nSend a request:\n\n";
        for model in &self.models {
            let question =
                if model.name.as_str() == built_in::NAME { BUILT_IN_MODEL_QUESTION } else { QUESTION };
            let (origin, path, fields) =
                (endpoint.trim_end_matches("/v1"), model.task.path(), model.fields(question));
            text += &format!(
                "  curl {origin}{path} \\\n    \
                 -H 'authorization: Bearer {api_key}' \\\n    \
                 -H 'content-type: application/json' \\\n    \
                 -d '{{{fields}}}'\n\n"
            );
        }
        if let Some(id) = &self.vector_store {
            text += &format!(
                "Search the manual:\n\n  curl {endpoint}/vector_stores/{id}/search \\\n    \
                 -H 'authorization: Bearer {api_key}' \\\n    \
                 -d '{{\"query\":\"How do I replace a leaked key?\",\"max_num_results\":3}}'\n\n"
            );
        }
        for (title, words) in self.next_steps() {
            text += &format!("{title:13} {}\n", rhumb.command(&words));
        }
        text
    }

    /// Commands to try next.
    fn next_steps(&self) -> Vec<(&'static str, String)> {
        let first = &self.regions[0].name;
        // A laptop generates tens of tokens per second with a real model, and thousands with the built-in one.
        let rate = if self.serves_built_in_model() { "20" } else { "0.5" };
        let mut steps = vec![
            ("Look:", "status".to_owned()),
            ("", "sandbox ps".to_owned()),
            ("", format!("logs edge {first} --follow")),
        ];
        if self.models.first().is_some_and(|model| model.task == Task::Chat) {
            steps.push(("Add load:", format!("drill load --rate {rate}")));
        }
        // One region has no links.
        if let [_, .., last] = &self.regions[..] {
            steps.push(("Cut a link:", format!("sandbox link {} --partition", last.name)));
        }
        steps.extend([
            ("Configure:", "tenant create acme".to_owned()),
            ("", format!("region drain {first}")),
            ("Stop:", "down".to_owned()),
        ]);
        if self.serves_built_in_model() {
            // A restart with a model that knows more than Rhumb.
            steps.push(("Chat:", format!("up --model {REAL_MODEL}")));
        }
        steps
    }

    fn serves_built_in_model(&self) -> bool {
        self.model == built_in::NAME
    }
}

impl RegionReport {
    fn new(host: &Host) -> Self {
        Self {
            name: host.region.clone(),
            edge: format!("{}/v1", url(host.edge_plain())),
            admin: url(host.edge_admin()),
            agent: url(host.agent_admin()),
            control_plane: host.voter.map(|_| format!("https://{}", host.control_plane())),
            admin_api: host.voter.map(|_| format!("https://{}/v1", host.admin_api())),
        }
    }
}

/// How this binary was called, so that hints can be pasted.
#[derive(Debug, Clone)]
pub struct Invocation {
    program: String,
    data: Option<PathBuf>,
}

impl Invocation {
    /// Leaves out `--data` for the default directory.
    pub fn current(data: &Path) -> Self {
        let program = std::env::args_os().next().unwrap_or("rhumb".into()).to_string_lossy().into_owned();
        let data = (data != Path::new(crate::DATA_DEFAULT)).then(|| data.to_owned());
        Self { program, data }
    }

    pub fn command(&self, words: &str) -> String {
        format!("{} {words}{}", self.program, self.options())
    }

    /// What follows the words of a command.
    pub fn options(&self) -> String {
        self.data
            .as_ref()
            .map(|data| format!(" --data {}", quoted(&data.to_string_lossy())))
            .unwrap_or_default()
    }
}

/// `1 region`, `2 regions`.
fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

/// Label next to the names of regions.
const ANYWHERE: &str = "anywhere";
const QUESTION: &str = "Hello";
/// The built-in model can answer little else.
const BUILT_IN_MODEL_QUESTION: &str = "What is Rhumb?";
/// Small enough for a laptop, and free to use.
const REAL_MODEL: &str = "HuggingFaceTB/SmolLM2-135M-Instruct";

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let layout = Layout::new(0, "us-east,eu-west".parse().unwrap());
        let key = ApiKey::from_random([0; 10], [0; 32]);
        Report::new(&layout, &Paths::below("/tmp/x".into()), &key, &"rhumb-house".parse().unwrap())
    }

    #[test]
    fn json_is_the_contract() {
        let expected = serde_json::json!({
            "endpoint": "http://127.0.0.1:8080/v1",
            "api_key": ApiKey::from_random([0; 10], [0; 32]).reveal(),
            "tenant": "default",
            "model": "rhumb-house",
            "models": [{"name": "rhumb-house", "task": "chat"}],
            "dns": "127.0.0.1:5300",
            "console": null,
            "data_dir": "/tmp/x",
            "regions": [
                {
                    "name": "us-east",
                    "edge": "http://127.0.1.1:8080/v1",
                    "admin": "http://127.0.1.1:9101",
                    "agent": "http://127.0.1.1:9102",
                    "control_plane": "https://127.0.1.1:7001",
                    "admin_api": "https://127.0.1.1:7000/v1",
                },
                {
                    "name": "eu-west",
                    "edge": "http://127.0.2.1:8080/v1",
                    "admin": "http://127.0.2.1:9101",
                    "agent": "http://127.0.2.1:9102",
                    "control_plane": null,
                    "admin_api": null,
                },
            ],
        });
        assert_eq!(serde_json::to_value(report()).unwrap(), expected);
    }

    #[test]
    fn each_model_has_an_example() {
        let mut report = report();
        report.models.push(Offer { name: "guard".parse().unwrap(), task: Task::Classify });
        let summary = report.summary(&Invocation { program: "rhumb".to_owned(), data: None });
        let example =
            ["curl http://127.0.0.1:8080/classify \\\n", r#"-d '{"model": "guard", "input": "Hello"}'"#];
        assert!(example.iter().all(|part| summary.contains(part)), "{summary}");
    }

    #[test]
    fn hints_name_the_data_directory_unless_it_is_the_default() {
        let rhumb =
            |data: Option<&str>| Invocation { program: "./rhumb".to_owned(), data: data.map(PathBuf::from) };
        assert_eq!(rhumb(None).command("down"), "./rhumb down");
        assert_eq!(rhumb(Some("/tmp/x")).command("down"), "./rhumb down --data /tmp/x");
        assert_eq!(rhumb(Some("/a b/it's")).command("down"), r"./rhumb down --data '/a b/it'\''s'");
        let summary = report().summary(&rhumb(Some("/tmp/x")));
        assert!(summary.contains("./rhumb logs edge us-east --follow --data /tmp/x\n"), "{summary}");
        assert!(summary.contains("curl http://127.0.0.1:8080/v1/chat/completions \\\n"), "{summary}");
    }
}
