//! The clients of a drill: their tenants, their requests, and the responses that they would get without faults.

use crate::embedder::Embedder;
use crate::issuer::Issuer;
use crate::site;
use crate::stage::{self, OTHER_WEIGHTS, Stage};
use crate::tool::Tool;
use anyhow::Context;
use futures_util::future::join_all;
use http::HeaderValue;
use load::prompt::Prompt;
use load::record::{Outcome, Received};
use load::send::{Client, Content};
use scenario::Drill;
use scenario::drill::{Command, Load, Tenant};
use scenario::observation::{End, IfObserved};
use serde_json::{Value, json};
use std::time::Duration;
use terminal::say;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use types::{RegionName, TenantName};

pub struct Clients {
    /// Tells this drill's tenants from those of others.
    prefix: String,
    /// What `{NAME}` stands for in commands.
    placeholders: Vec<(String, String)>,
    /// The drill's tenants, and last the one that asks for undisturbed responses.
    tenants: Vec<Created>,
    /// If a tenant has `jwt`.
    pub issuer: Option<Issuer>,
    /// If a tenant has `tool_responses`.
    pub tool: Option<Tool>,
    /// If a tenant has `searches`.
    embedder: Option<Embedder>,
    pub chats: Vec<Chat>,
    pub is_deterministic: bool,
}

struct Created {
    name: TenantName,
    exists: bool,
    has_tokens: bool,
    /// The name of its adapter, for which the model's name is an alias.
    adapter: Option<String>,
    /// Its id and the key itself, and the connections that use it.
    key: Option<(String, String, Client)>,
}

pub struct Chat {
    pub prompt: String,
    pub body: Value,
    pub undisturbed: Received,
}

impl Clients {
    /// `file` is the drill before it was moved to the stage's regions.
    pub fn new(file: &Drill, stage: &Stage) -> Self {
        let prefix = format!("drill-{:06x}", fastrand::u32(..1 << 24));
        let tenants = file.tenants.iter().map(|it| (it.name.clone(), format!("{prefix}-{}", it.name)));
        let regions =
            file.regions.iter().zip(&stage.regions).map(|(own, real)| (own.to_string(), real.to_string()));
        let placeholders =
            tenants.chain(regions).chain([("model".to_owned(), stage.model.to_string())]).collect();
        Self {
            prefix,
            placeholders,
            tenants: Vec::new(),
            issuer: None,
            tool: None,
            embedder: None,
            chats: Vec::new(),
            is_deterministic: false,
        }
    }

    /// Creates the tenants, runs the drill's setup, and waits until every edge serves.
    pub async fn prepare(&mut self, drill: &Drill, stage: &Stage) -> anyhow::Result<()> {
        let own = drill.tenants.iter().map(|it| (format!("{}-{}", self.prefix, it.name), policy(it)));
        let (names, policies): (Vec<_>, Vec<_>) = own.chain([(self.prefix.clone(), String::new())]).unzip();
        for (at, name) in names.iter().enumerate() {
            let has_tokens = drill.tenants.get(at).is_some_and(|it| it.jwt);
            self.tenants.push(Created {
                name: name.parse()?,
                exists: false,
                has_tokens,
                adapter: None,
                key: None,
            });
        }
        if drill.has_tool() {
            let tool = self.tool.insert(Tool::start().await.context("cannot start a tool")?);
            stage.site.succeed(&tool.creation(), None).await?;
        }
        if drill.has_searches() {
            let embedder = self.embedder.insert(Embedder::start().await.context("cannot start an embedder")?);
            for command in embedder.creation(&stage.regions[0]) {
                stage.site.succeed(&command, None).await?;
            }
        }
        let creations =
            self.tenants.iter_mut().zip(&policies).map(|(it, policy)| it.create(policy, drill, stage));
        join_all(creations).await.into_iter().collect::<anyhow::Result<()>>()?;
        if drill.has_issuer() {
            self.issuer = Some(self.start_issuer(stage).await?);
        }
        if stage.is_new() {
            let paths = stage.site.paths();
            self.placeholders.push(("cloud".to_owned(), format!("http://{}/scale", site::cloud(&paths)?)));
            if drill.commands().any(|command| command.0.contains(OTHER_WEIGHTS)) {
                self.placeholders
                    .push((OTHER_WEIGHTS.to_owned(), stage::copy_weights(&paths)?.display().to_string()));
            }
        }
        for command in &drill.setup {
            stage.site.succeed(&self.fill(command), None).await?;
        }
        let deadline = Instant::now() + STEADY_WITHIN;
        while (!drill.setup.is_empty() || drill.has_searches()) && !stage.is_healthy().await {
            anyhow::ensure!(Instant::now() < deadline, "`rhumb status` shows a problem after the setup");
            sleep(RETRY).await;
        }
        self.chats = (0..CHATS).map(|number| Chat::new(number, stage, &drill.load)).collect();
        let first = self.ask_all(0, drill, deadline).await?;
        let second = self.ask_all(1, drill, deadline).await?;
        self.is_deterministic = first.iter().zip(&second).all(|(first, second)| is_same(first, second));
        self.chats.iter_mut().zip(first).for_each(|(chat, seen)| chat.undisturbed = seen);
        Ok(())
    }

    /// Each tenant's tokens have its name as their subject, and stand for its key.
    async fn start_issuer(&self, stage: &Stage) -> anyhow::Result<Issuer> {
        let issuer = Issuer::start().await.context("cannot start an issuer")?;
        let set = format!("issuer set drill --url {} --audience {}", issuer.url(), Issuer::AUDIENCE);
        let rules = self.tenants.iter().filter(|it| it.has_tokens).filter_map(|it| {
            Some(format!("issuer allow drill sub={} --key {}", it.name, it.key.as_ref()?.0))
        });
        for command in std::iter::once(set).chain(rules) {
            stage.site.succeed(&Command(command), None).await?;
        }
        Ok(issuer)
    }

    /// The undisturbed response to each chat. `turn` decides which edge gets which.
    async fn ask_all(&self, turn: usize, drill: &Drill, deadline: Instant) -> anyhow::Result<Vec<Received>> {
        let client = self.client(self.tenants.len() - 1);
        let ask = async |(number, chat): (usize, &Chat)| loop {
            let (edge, never) = ((number + turn) % client.targets.len(), CancellationToken::new());
            let content = Content { body: chat.body.to_string().into(), authorization: None };
            let record = client.post(edge, Duration::ZERO, content, Instant::now(), &never).await;
            match end(&record.outcome) {
                End::Served => return Ok(record.seen),
                // Only a model that the setup creates can still appear.
                End::Error(cause) if cause.ends_with("model_not_found") && drill.setup.is_empty() => {
                    anyhow::bail!("there is no model {}; `rhumb model list` shows all", client.model)
                }
                end if Instant::now() > deadline => {
                    anyhow::bail!("a request fails without any fault: {}", end.cause().unwrap_or("429"))
                }
                _ => sleep(RETRY).await,
            }
        };
        join_all(self.chats.iter().enumerate().map(ask)).await.into_iter().collect()
    }

    pub fn client(&self, tenant: usize) -> &Client {
        &self.tenants[tenant].key.as_ref().expect("all tenants have keys after `prepare`").2
    }

    /// For one request of a tenant with `jwt`.
    pub fn token(&self, tenant: usize) -> Option<HeaderValue> {
        let Created { name, has_tokens, .. } = &self.tenants[tenant];
        let token = self.issuer.as_ref().filter(|_| *has_tokens)?.sign(name.as_str());
        Some(format!("Bearer {token}").try_into().expect("a token is ASCII"))
    }

    /// The name of a tenant of the drill. The number after the last is the tenant that sent the undisturbed requests.
    pub fn name(&self, tenant: usize) -> &TenantName {
        &self.tenants[tenant].name
    }

    pub fn comparison(&self) -> IfObserved<()> {
        if self.is_deterministic {
            Ok(())
        } else {
            Err("the engine's responses differ without faults too".to_owned())
        }
    }

    /// What no log may contain: the secret part of each key, and the start of each token and prompt.
    pub fn secrets(&self) -> Vec<String> {
        let keys =
            self.tenants.iter().filter_map(|it| Some(it.key.as_ref()?.1.rsplit('_').next()?.to_owned()));
        let keys = keys.chain(self.issuer.iter().flat_map(Issuer::token_headers));
        keys.chain(self.chats.iter().map(|chat| chat.prompt.trim().chars().take(32).collect())).collect()
    }

    pub fn fill(&self, command: &Command) -> Command {
        Command(self.fill_text(&command.0))
    }

    pub fn fill_text(&self, text: &str) -> String {
        self.placeholders
            .iter()
            .fold(text.to_owned(), |text, (name, real)| text.replace(&format!("{{{name}}}"), real))
    }

    /// Usage stays in the ledger.
    pub async fn remove(&self, stage: &Stage) {
        for Created { name, key, adapter, .. } in
            self.tenants.iter().filter(|it| it.exists && !stage.is_new() && !stage.is_gone())
        {
            let revoke = key.as_ref().map(|(id, ..)| format!("key revoke {id}"));
            let adapter = adapter.iter().flat_map(|adapter| {
                [
                    format!("tenant set {name} --alias {}= --yes", stage.model),
                    format!("adapter remove {adapter} --yes"),
                ]
            });
            for command in
                revoke.into_iter().chain(adapter).chain([format!("tenant delete {name} --yes")]).map(Command)
            {
                if stage.site.succeed(&command, None).await.is_err() {
                    say!("note: cannot clean up; run `{command}` later");
                }
            }
        }
    }
}

impl Created {
    async fn create(&mut self, policy: &str, drill: &Drill, stage: &Stage) -> anyhow::Result<()> {
        let name = &self.name;
        stage.site.succeed(&Command(format!("tenant create {name} {policy}")), None).await?;
        self.exists = true;
        if let Some(source) = &drill.load.adapter {
            let add = Command(format!("adapter add drill {source} --base {} --tenant {name}", stage.model));
            let adapter = self.adapter.insert(stage.site.succeed(&add, None).await?.trim().to_owned());
            let alias = Command(format!("tenant set {name} --alias {}={adapter} --yes", stage.model));
            stage.site.succeed(&alias, None).await?;
        }
        // Should this process be killed, the key ends by itself.
        let life = (drill.lasts() + drill.objectives.recovery.0 + KEY_MARGIN).as_secs();
        let expiry = if stage.is_new() { String::new() } else { format!("--expires-in {life}s") };
        let printed =
            stage.site.succeed(&Command(format!("key create --tenant {name} {expiry} --json")), None).await?;
        let key: Value = serde_json::from_str(&printed)?;
        let (id, key) =
            key["id"].as_str().zip(key["key"].as_str()).context("`rhumb key create` printed no key")?;
        let client = Client {
            targets: stage.entrances(&drill.load)?,
            authorization: (!self.has_tokens).then_some(format!("Bearer {key}").try_into()?),
            model: stage.model.to_string(),
            streams: true,
            websocket: drill.load.websocket,
            ignore_eos: true,
            timeout: TIMEOUT,
        };
        self.key = Some((id.to_owned(), key.to_owned(), client));
        Ok(())
    }
}

impl Chat {
    /// Greedy, sampled and penalised ones in turn, since each kind is resumed in its own way.
    fn new(number: usize, stage: &Stage, load: &Load) -> Self {
        let prompt =
            Prompt { tokens: 32, blocks: Vec::new(), block_tokens: 0, seed: 0, number: number as u64 }.text();
        let mut body = if load.websocket {
            json!({"type": "response.create", "input": prompt, "max_output_tokens": load.tokens, "store": false})
        } else {
            json!({
                "messages": [{"role": "user", "content": prompt}], "max_tokens": load.tokens,
                "stream": true, "stream_options": {"include_usage": true},
            })
        };
        body["model"] = json!(stage.model);
        body["ignore_eos"] = true.into();
        body["seed"] = number.into();
        body["temperature"] = [0.0, 1.0, 0.8][number % 3].into();
        if number % 3 == 2 {
            body["frequency_penalty"] = 0.7.into();
        }
        Self { prompt, body, undisturbed: Received::default() }
    }
}

fn policy(tenant: &Tenant) -> String {
    let mut options = format!("--priority {}", tenant.priority);
    if let Some(limit) = tenant.requests_per_minute {
        options += &format!(" --requests-per-minute {limit} --burst {}s", Tenant::BURST_SECONDS);
    }
    if tenant.batch_lines.is_some() {
        options += " --keep-files 1d";
    }
    if tenant.tool_responses.is_some() {
        options += &format!(" --keep-files 1d --tools {}", Tool::NAME);
    }
    if tenant.searches.is_some() {
        options += &format!(" --keep-files 1d --embedder {}", Embedder::MODEL);
    }
    if !tenant.regions.is_empty() {
        options += &format!(
            " --regions {}",
            Vec::from_iter(tenant.regions.iter().map(RegionName::as_str)).join(",")
        );
    }
    options
}

pub fn is_same(one: &Received, other: &Received) -> bool {
    let of = |it: &Received| (it.text_hash, it.output_tokens, it.prompt_tokens);
    of(one) == of(other)
}

pub fn end(outcome: &Outcome) -> End {
    let Some(cause) = outcome.cause() else { return End::Served };
    match (cause.status, cause.code.as_str()) {
        (Some(429), "rate_limit_exceeded") => End::Limited,
        (None, code) | (_, code @ ("timeout" | "cut" | "no_done" | "bad_event" | "empty")) => {
            End::Lost(code.to_owned())
        }
        (Some(status), code) => End::Error(format!("{status} {code}")),
    }
}

/// Six of each kind.
const CHATS: usize = 18;
/// Longer than an edge holds a request.
const TIMEOUT: Duration = Duration::from_secs(70);
const STEADY_WITHIN: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(250);
const KEY_MARGIN: Duration = Duration::from_secs(15 * 60);
