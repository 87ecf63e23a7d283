//! `rhumb guard`: what checks prompts and responses.

use crate::commands::change::{self, Confirmed};
use crate::commands::status::render::cell;
use crate::commands::{ClusterOptions, names};
use clap::{Args, Subcommand};
use operator::guard::{self, GuardChange, Row, RuleChange};
use std::fmt::Display;
use terminal::table::table;
use terminal::{duration, stdout};
use types::intent::{
    self, GuardMode, GuardRule, OnFailure, ResourceId, RuleAction, Speaks, Threshold, UnreadableKind,
};
use types::{GuardName, GuardRuleName, ModelName};

#[derive(Debug, Subcommand)]
pub enum Guard {
    /// Create a guard
    ///
    /// It checks nothing until `rhumb tenant set --guards` or `rhumb region set --guards` names it.
    Create(Box<Set>),
    /// Change a guard, or create it; options that are not given keep their value
    Set(Box<Set>),
    /// List guards
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a guard, and the tenants and regions that name it
    Show {
        /// Name of the guard
        name: GuardName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove a guard that no tenant or region names
    Remove {
        /// Name of the guard
        name: GuardName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct Set {
    /// Name of the guard
    name: GuardName,
    #[command(flatten)]
    options: GuardOptions,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
struct GuardOptions {
    /// Replace the matches of a rule by placeholders. Can be repeated, and keeps the other rules
    ///
    /// A rule is NAME[:ROLES][=REGEX]. Without a regular expression, it names a rule of this guard, a ready rule such as
    /// card or email, or a group of those: secrets or personal-data. ROLES are system, user, assistant and tool,
    /// separated by commas, or all.
    #[arg(long, value_name = "RULE", value_parser = |text: &str| rule(text, RuleAction::Mask))]
    mask: Vec<RuleChange>,
    /// The same for a rule that rejects a request, or ends a response
    #[arg(long, value_name = "RULE", value_parser = |text: &str| rule(text, RuleAction::Block))]
    block: Vec<RuleChange>,
    /// The same for a rule whose matches pass, and are counted
    #[arg(long, value_name = "RULE", value_parser = |text: &str| rule(text, RuleAction::Count))]
    count: Vec<RuleChange>,
    /// Remove a rule. Can be repeated
    #[arg(long, value_name = "NAME")]
    remove_rule: Vec<GuardRuleName>,
    /// A regular expression in Rust's syntax; text with a match is flagged. Can be repeated, and replaces all patterns
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    pattern: Vec<String>,
    /// Remove all patterns
    #[arg(long, conflicts_with = "pattern")]
    no_patterns: bool,
    /// The model that judges texts, or none [default: none]
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// How the model is asked: classify, moderations, llama-guard or qwen3guard [default: classify]
    #[arg(long, value_name = "API")]
    speaks: Option<Speaks>,
    /// What happens to a request that is flagged: block (or mask, as its rule says), score (only count it) or off [default: block]
    #[arg(long, value_name = "MODE")]
    input: Option<GuardMode>,
    /// The same for a response [default: block]
    #[arg(long, value_name = "MODE")]
    output: Option<GuardMode>,
    /// The categories of the model that count, separated by commas, or all [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    categories: Option<Vec<String>>,
    /// All labels of a classifier, in the order of its id2label and separated by commas, or none; --categories needs them
    /// [default: none]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    labels: Option<Vec<String>>,
    /// The score from which a category is flagged, such as 0.8, or default: 0.5 for a classifier, and other models decide
    #[arg(long, value_name = "SCORE", value_parser = threshold)]
    threshold: Option<OrDefault<Threshold>>,
    /// What happens if the model gives no verdict: refuse or allow [default: refuse]
    #[arg(long, value_name = "WHAT")]
    on_failure: Option<OnFailure>,
    /// How long one call of the model may take, or default: 2s
    #[arg(long, value_name = "TIME", value_parser = millis)]
    timeout: Option<OrDefault<u32>>,
    /// The released spelling of `--timeout`
    #[arg(long, hide = true, conflicts_with = "timeout", value_name = "MS", value_parser = number)]
    timeout_ms: Option<OrDefault<u32>>,
    /// The most text in one call, or default: 1024 for a classifier and 8192 for others. Longer text is split
    #[arg(long, value_name = "BYTES", value_parser = number)]
    piece_bytes: Option<OrDefault<u32>>,
    /// Whether no engine gets a request before the verdict; otherwise only its response is held [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    wait: Option<bool>,
    /// What passes unchecked instead of being rejected: true for all, false, or some of images, audio, video, files,
    /// token-ids and logprobs, separated by commas [default: false]
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = unreadable)]
    allow_unreadable: Option<Unreadable>,
    /// A text that the model must flag, or the guard fails; or default, for one of Rhumb's that only causes a warning
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    canary: Option<String>,
}

#[derive(Debug, Clone)]
struct Unreadable {
    is_all: bool,
    kinds: Vec<UnreadableKind>,
}

/// `None` for `default`.
#[derive(Debug, Clone, Copy)]
struct OrDefault<T>(Option<T>);

impl Guard {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(set) => {
                change::ensure_new(&set.at, ResourceId::Guard(set.name.clone())).await?;
                set.run().await
            }
            Self::Set(set) => set.run().await,
            Self::List { at } => {
                let rows = guard::list(&at.connect().await?).await?;
                at.output.print(&rows, || render_list(&rows))
            }
            Self::Show { name, at } => {
                let row = guard::get(&at.connect().await?, &name).await?;
                at.output.print(&row, || render(&row))
            }
            Self::Remove { name, yes, at } => {
                let cluster = at.connect().await?;
                let plan = guard::plan_remove(&cluster, &name).await;
                change::remove_unless_gone(&at, &cluster, plan, ResourceId::Guard(name), yes).await
            }
        }
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let Self { name, options, at } = self;
        let cluster = at.connect().await?;
        let plan = guard::plan_set(&cluster, &name, options.into()).await?;
        change::review(&cluster, &plan).await;
        let revision = change::set(&cluster, &plan, format!("guard/{name}")).await?;
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        if at.output.json {
            stdout::print_json(&Confirmed { change: guard::get(&cluster, &name).await?, unconfirmed_edges })?;
        }
        Ok(())
    }
}

impl From<GuardOptions> for GuardChange {
    fn from(options: GuardOptions) -> Self {
        Self {
            rules: [options.block, options.mask, options.count].concat(),
            removed_rules: options.remove_rule,
            patterns: (options.no_patterns || !options.pattern.is_empty()).then_some(options.pattern),
            model: options.model.map(|model| Some(model).filter(|it| it.as_str() != "none")),
            speaks: options.speaks,
            input: options.input,
            output: options.output,
            categories: options.categories.map(|it| names::unless("all", it).unwrap_or_default()),
            labels: options.labels.map(|it| names::unless("none", it).unwrap_or_default()),
            threshold: options.threshold.map(|it| it.0),
            on_failure: options.on_failure,
            timeout_ms: options.timeout.or(options.timeout_ms).map(|it| it.0),
            piece_bytes: options.piece_bytes.map(|it| it.0),
            wait: options.wait,
            allow_unreadable: options.allow_unreadable.as_ref().map(|it| it.is_all),
            allow_unreadable_kinds: options.allow_unreadable.map(|it| it.kinds),
            canary: options.canary.map(|text| (text != "default").then_some(text)),
        }
    }
}

fn rule(text: &str, action: RuleAction) -> anyhow::Result<RuleChange> {
    let (head, pattern) = text.split_once('=').map_or((text, None), |(head, it)| (head, Some(it.to_owned())));
    let (name, roles) = match head.split_once(':') {
        None => (head, None),
        Some((name, "all")) => (name, Some(Vec::new())),
        Some((name, roles)) => (name, Some(roles.split(',').map(str::parse).collect::<Result<_, _>>()?)),
    };
    Ok(RuleChange { name: name.parse()?, action, pattern, roles })
}

fn unreadable(text: &str) -> anyhow::Result<Unreadable> {
    if let Ok(is_all) = text.parse() {
        return Ok(Unreadable { is_all, kinds: Vec::new() });
    }
    Ok(Unreadable { is_all: false, kinds: text.split(',').map(str::parse).collect::<Result<_, _>>()? })
}

fn threshold(text: &str) -> anyhow::Result<OrDefault<Threshold>> {
    // What is not a number gets the same message as one that is out of range.
    let parse = || Threshold::try_from(text.parse().unwrap_or(f64::NAN));
    Ok(OrDefault((text != "default").then(parse).transpose()?))
}

fn millis(text: &str) -> Result<OrDefault<u32>, &'static str> {
    if text == "default" {
        return Ok(OrDefault(None));
    }
    Ok(OrDefault(Some(duration::parse(text)?.as_millis().try_into().unwrap_or(u32::MAX))))
}

fn number(text: &str) -> Result<OrDefault<u32>, &'static str> {
    (text != "default")
        .then(|| text.parse())
        .transpose()
        .map(OrDefault)
        .map_err(|_| "must be a whole number, or default")
}

fn render_list(rows: &[Row]) -> String {
    let head = ["GUARD", "INPUT", "OUTPUT", "PATTERNS", "MODEL", "TENANTS", "REGIONS", "RULES"];
    let cells = |Row { guard, tenants, regions, .. }: &Row| {
        [
            guard.name.to_string(),
            guard.input.to_string(),
            guard.output.to_string(),
            guard.patterns.len().to_string(),
            cell(guard.model.as_ref(), ""),
            tenants.len().to_string(),
            names::render("none", Some(regions)),
            guard.rules.len().to_string(),
        ]
    };
    table(head, rows.iter().map(cells))
}

fn render(Row { guard, tenants, regions, revision }: &Row) -> String {
    let more = match tenants.len().saturating_sub(TENANTS_SHOWN_MAX) {
        0 => String::new(),
        more => format!(" and {more} more; `--json` lists all"),
    };
    let unreadable = match &guard.allow_unreadable_kinds[..] {
        _ if guard.allow_unreadable => "passes".to_owned(),
        [] => "is rejected".to_owned(),
        kinds => {
            format!("is rejected, except {}", Vec::from_iter(kinds.iter().map(|it| it.as_str())).join(", "))
        }
    };
    [
        line("guard", &guard.name),
        line("input", guard.input),
        line("output", guard.output),
        guard.rules.iter().map(render_rule).collect(),
        guard.patterns.iter().map(|it| line("pattern", printable(it))).collect(),
        guard.model.as_ref().map_or(line("model", "none"), |model| render_model(guard, model)),
        line("unreadable input", unreadable),
        line("tenants", names::render("none", tenants.chunks(TENANTS_SHOWN_MAX).next()) + &more),
        line("regions", names::render("none", Some(regions))),
        line("revision", revision),
    ]
    .concat()
}

fn render_model(guard: &intent::Guard, model: &ModelName) -> String {
    [
        line("model", model),
        line("speaks", guard.speaks),
        line("categories", names::render("all", Some(&guard.categories))),
        line("labels", names::render("none", Some(&guard.labels))),
        line("threshold", guard.threshold.map_or("default".to_owned(), |it| f64::from(it).to_string())),
        line("on failure", guard.on_failure),
        line("timeout", duration::shown(guard.timeout())),
        line("text per call", format!("{} bytes", guard.piece_bytes())),
        line("engines wait", if guard.wait { "yes" } else { "no" }),
        line("canary", printable(guard.canary.as_deref().unwrap_or("default"))),
    ]
    .concat()
}

fn render_rule(GuardRule { name, pattern, action, roles }: &GuardRule) -> String {
    let pattern = pattern.as_deref().map(|it| format!(": {}", printable(it))).unwrap_or_default();
    let roles = Vec::from_iter(roles.iter().map(|role| role.as_str()));
    line("rule", format!("{action} {name}, in {}{pattern}", names::render("all roles", Some(&roles))))
}

/// A text may contain a line break, or an escape sequence for the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

fn line(name: &str, value: impl Display) -> String {
    format!("{name:20} {value}\n")
}

const TENANTS_SHOWN_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse;

    #[test]
    fn options_change_only_what_they_name() {
        let change = |words| parse::<GuardOptions>(words).map(GuardChange::from);
        assert_eq!(change("").unwrap(), GuardChange::default());
        let patterns = change("--pattern a{1,2} --pattern -----BEGIN").unwrap().patterns.unwrap();
        assert_eq!(patterns, ["a{1,2}", "-----BEGIN"]);
        let cleared = change("--no-patterns --model none --categories all --threshold default").unwrap();
        let (none, empty) = (GuardChange::default(), || Some(Vec::new()));
        assert_eq!(
            cleared,
            GuardChange {
                patterns: empty(),
                categories: empty(),
                model: Some(None),
                threshold: Some(None),
                ..none
            }
        );
        let rule = change("--mask pin:user,tool=a:b=c").unwrap().rules.remove(0);
        assert_eq!(
            (rule.name.as_str(), rule.roles.unwrap().len(), &*rule.pattern.unwrap()),
            ("pin", 2, "a:b=c")
        );
        for bad in [
            "--mask card:robot",
            "--block =a",
            "--allow-unreadable=photos",
            "--threshold 0",
            "--threshold 80",
            "--threshold nan",
            "--timeout-ms 2s",
            "--timeout 2000",
            "--input on",
        ] {
            assert!(change(bad).is_err(), "{bad}");
        }
    }
}
