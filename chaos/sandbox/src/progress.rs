//! Shows how a sandbox starts: lines that update in place on a terminal, plain lines elsewhere, and JSON from a
//! background `up` to the command that waits for it.

use crate::layout::{Instance, Layout};
use crate::report::Report;
use crate::view::screen;
use indicatif::{MultiProgress, ProgressBar, ProgressState, ProgressStyle};
use models::download::Download;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use terminal::{say, stdout};

/// A change of one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    #[serde(flatten)]
    pub instance: Instance,
    pub state: StepState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    /// What it waits for, such as "waiting for a replica to serve", or what is still wrong.
    Waits(String),
    /// The same, once that has taken unusually long.
    Stuck(String),
    Ready,
}

/// Messages from a background `up`, one line each. The last one is `Ready` or `Failed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    /// Comes first, if a model has to be downloaded.
    Download(models::Progress),
    Layout(Layout),
    Step(Step),
    Ready(Box<Report>),
    /// The error and its causes.
    Failed(Vec<String>),
}

/// Where progress is shown.
pub enum Progress {
    Terminal(Box<Bars>),
    Lines {
        shown: BTreeMap<Instance, StepState>,
        download: Download,
        started: Instant,
        is_verbose: bool,
    },
    /// For the command that waits, with the last percentage that was sent.
    Pipe(Option<u64>),
}

/// A line for each process, and one for all together.
pub struct Bars {
    download: Download,
    all: MultiProgress,
    whole: ProgressBar,
    parts: BTreeMap<Instance, ProgressBar>,
    /// There is no room for all processes, so those that are ready disappear.
    is_crowded: bool,
    is_verbose: bool,
    name_width: usize,
    started: Instant,
}

impl Progress {
    /// For people, on standard error. Unless it is verbose, a process only shows once it is stuck.
    pub fn on_stderr(is_verbose: bool) -> Self {
        if std::io::stderr().is_terminal() {
            Self::Terminal(Box::new(Bars::new(is_verbose)))
        } else {
            Self::Lines {
                shown: BTreeMap::new(),
                download: Download::on_stderr(),
                started: Instant::now(),
                is_verbose,
            }
        }
    }

    /// Shows the download of the model.
    pub fn download(&mut self, now: models::Progress) {
        match self {
            Self::Terminal(bars) => bars.download.show(now),
            Self::Lines { download, .. } => download.show(now),
            Self::Pipe(last) => {
                let percentage = match now {
                    models::Progress::Bytes { done, total } => Some(done.saturating_mul(100) / total.max(1)),
                    models::Progress::Elsewhere => None,
                };
                if percentage.is_none() || std::mem::replace(last, percentage) != percentage {
                    send(&Message::Download(now));
                }
            }
        }
    }

    /// Shows that the processes are about to start.
    pub fn begin(&mut self, layout: &Layout) {
        let (regions, subnet) = (&layout.regions, layout.subnet);
        match self {
            Self::Terminal(bars) => bars.begin(layout),
            Self::Lines { .. } => say!("starting {regions} on 127.{subnet}.*.1"),
            Self::Pipe(_) => send(&Message::Layout(layout.clone())),
        }
    }

    pub fn step(&mut self, step: &Step) {
        let Step { instance, state } = step;
        match self {
            Self::Terminal(bars) => bars.step(instance, state),
            Self::Lines { shown, started, is_verbose, .. } => {
                let is_shown =
                    *is_verbose || matches!(state, StepState::Stuck(_)) || shown.contains_key(instance);
                if !is_shown || shown.insert(instance.clone(), state.clone()).as_ref() == Some(state) {
                    return;
                }
                match state {
                    StepState::Waits(what) | StepState::Stuck(what) => {
                        say!("  {}  {}", title(instance, 0), waiting(what));
                    }
                    StepState::Ready => say!("  {}  {}", title(instance, 0), ready(*started)),
                }
            }
            Self::Pipe(_) => send(&Message::Step(step.clone())),
        }
    }

    /// Leaves the terminal to the next output.
    pub fn end(&mut self) {
        if let Self::Terminal(bars) = self {
            bars.end();
        }
    }
}

impl Bars {
    fn new(is_verbose: bool) -> Self {
        Self {
            download: Download::on_stderr(),
            all: MultiProgress::new(),
            whole: ProgressBar::hidden(),
            parts: BTreeMap::new(),
            is_crowded: false,
            is_verbose,
            name_width: 0,
            started: Instant::now(),
        }
    }

    fn begin(&mut self, layout: &Layout) {
        self.download.end();
        self.started = Instant::now();
        let count = layout.regions.names().len();
        let regions = if count == 1 { "1 region".to_owned() } else { format!("{count} regions") };
        self.whole = self.all.add(ProgressBar::new_spinner().with_style(whole_style()));
        self.whole.set_prefix(format!("starting {regions}"));
        self.whole.enable_steady_tick(TICK);
        // In the order in which they wait for each other: the control plane, engines, edges.
        let mut instances: Vec<Instance> = layout.instances().collect();
        instances.sort_by_key(|instance| instance.role);
        let rows = screen::size(&std::io::stderr()).rows;
        self.is_crowded = instances.len() + ROWS_BESIDE > usize::from(rows);
        self.name_width = instances.iter().map(|instance| instance.region.as_str().len()).max().unwrap_or(0);
        for instance in &instances {
            self.add(instance);
        }
        self.count();
    }

    fn add(&mut self, instance: &Instance) -> &ProgressBar {
        let bar = ProgressBar::hidden().with_style(style("  {spinner} {prefix}  {wide_msg}"));
        let bar = if self.is_verbose { self.all.add(bar) } else { bar };
        bar.set_prefix(title(instance, self.name_width));
        bar.set_message("starting");
        bar.enable_steady_tick(TICK);
        self.parts.entry(instance.clone()).or_insert(bar)
    }

    fn step(&mut self, instance: &Instance, state: &StepState) {
        let (is_crowded, started) = (self.is_crowded, self.started);
        let bar = match self.parts.get(instance) {
            Some(bar) => bar.clone(),
            None => self.add(instance).clone(),
        };
        if bar.is_hidden() && matches!(state, StepState::Stuck(_)) {
            self.all.add(bar.clone());
        }
        match state {
            StepState::Waits(what) | StepState::Stuck(what) => bar.set_message(waiting(first_clause(what))),
            StepState::Ready if is_crowded => bar.finish_and_clear(),
            StepState::Ready => {
                bar.set_style(style("  ✔ {prefix}  {wide_msg}"));
                bar.finish_with_message(ready(started));
            }
        }
        self.count();
    }

    fn count(&self) {
        let ready = self.parts.values().filter(|bar| bar.is_finished()).count();
        self.whole.set_message(format!("{ready} of {} processes are ready", self.parts.len()));
    }

    fn end(&mut self) {
        self.download.end();
        if !self.whole.is_finished() && self.parts.values().all(ProgressBar::is_finished) {
            self.whole.set_style(style("✔ {wide_msg}"));
            self.whole.finish_with_message(format!("all {}", ready(self.started)));
        }
        for bar in self.parts.values().chain([&self.whole]).filter(|bar| !bar.is_finished()) {
            bar.abandon();
        }
    }
}

/// Sends one line to the command that waits. It does not matter if that command is gone.
pub fn send(message: &Message) {
    let _ = stdout::print(&crate::control::line_of(message));
}

fn title(instance: &Instance, name_width: usize) -> String {
    format!("{:13}  {:name_width$}", instance.role, instance.region.as_str())
}

fn waiting(what: &str) -> String {
    let reason = ["waits for ", "waiting for "].into_iter().find_map(|prefix| what.strip_prefix(prefix));
    reason.map_or_else(|| format!("waiting: {what}"), |reason| format!("waiting for {reason}"))
}

/// Without details, which the error and the output of a pipe have.
fn first_clause(what: &str) -> &str {
    let is_reason = what.starts_with("waits for ") || what.starts_with("waiting for ");
    if is_reason { what.split(": ").next().unwrap_or(what) } else { what }
}

fn ready(started: Instant) -> String {
    format!("ready after {:.1} s", started.elapsed().as_secs_f64())
}

fn whole_style() -> ProgressStyle {
    let seconds = |state: &ProgressState, cell: &mut dyn Write| {
        let _ = write!(cell, "{:.1} s", state.elapsed().as_secs_f64());
    };
    style("{spinner} {prefix}: {wide_msg}  {seconds}").with_key("seconds", seconds)
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is well formed")
}

const TICK: Duration = Duration::from_millis(100);
/// The line for all processes, and the cursor's.
const ROWS_BESIDE: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Role;

    #[test]
    fn a_process_is_shown_waiting_without_details() {
        let shown = |what| waiting(first_clause(what));
        assert_eq!(
            shown("waiting for a routing table: none on disk: none came"),
            "waiting for a routing table"
        );
        assert_eq!(shown("waits for a replica to serve"), "waiting for a replica to serve");
        assert_eq!(shown("nothing listens on [::1]:80"), "waiting: nothing listens on [::1]:80");
    }

    #[test]
    fn messages_are_read_back() {
        let instance = Instance { region: "us-east".parse().unwrap(), role: Role::Edge };
        let messages = [
            Message::Download(models::Progress::Bytes { done: 1, total: 2 }),
            Message::Layout(Layout::new(1, "us-east".parse().unwrap())),
            Message::Step(Step {
                instance: instance.clone(),
                state: StepState::Waits("for \"x\"".to_owned()),
            }),
            Message::Step(Step { instance, state: StepState::Ready }),
            Message::Failed(vec!["a\nb".to_owned()]),
        ];
        for message in messages {
            let line = serde_json::to_string(&message).unwrap();
            assert!(!line.contains('\n'));
            assert_eq!(serde_json::from_str::<Message>(&line).unwrap(), message);
        }
    }
}
