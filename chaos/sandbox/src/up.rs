//! `rhumb up`: starts a sandbox, keeps it running, and stops it.

use crate::claim::{self, Claim, Subnet};
use crate::control::{self, Question, Reply, Request};
use crate::layout::{Instance, Layout, Regions, Role};
use crate::paths::Paths;
use crate::progress::{Message, Progress, Step, send};
use crate::ready::{self, NotReady, Started};
use crate::report::{Invocation, Report};
use crate::seed::Seed;
use crate::seed::tools::Tools;
use crate::served_model::ServedModel;
use crate::supervise::{Exit, Supervisor};
use crate::view::View;
use crate::write::{self, Written};
use crate::{Data, console, detach, kept_layout_if_any, link, logs, manual, served_model, tool_server};
use ::console::Drills;
use anyhow::{Context, bail};
use chaos::network::{Faults, Network};
use clap::Args;
use daemon::lifeline;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;
use terminal::failure::WrongUsage;
use terminal::options::Output;
use terminal::{duration, failure, say, stdout};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Interval;
use types::{Place, RegionName, VOTERS_RTT_MAX, places};

#[derive(Debug, Args)]
pub struct Options {
    /// Return when everything is ready, and keep running until `rhumb down`
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    output: Output,
    /// Region names, separated by commas, or a number of regions; clients are in the first one [default: the regions
    /// of the last start, or us-east,eu-west,ap-south]
    #[arg(long, value_name = "NAMES|N")]
    regions: Option<Regions>,
    /// Number of voters, in the first regions: 1, 3 or 5; only the first start can choose it [default: 3, or 1 in fewer
    /// than three regions]
    #[arg(long, value_name = "N")]
    voters: Option<u8>,
    #[command(flatten)]
    models: served_model::Choice,
    /// Start a small MCP server, and allow the sandbox's tenant its tools `search` and `counter`; later starts keep it
    #[arg(long)]
    tool: bool,
    #[command(flatten)]
    data: Data,
    /// Minimum time of one decode step, to stream like a large model; 0 for full speed [default: the value of the
    /// last start, or 20ms]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    step_time: Option<Duration>,
    /// Lifetime of certificates, from 10s to 30d; set it low to test renewal [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    certificate_life: Option<Duration>,
    /// Round-trip time between any two regions; 0 for none [default: by distance on the map]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    rtt: Option<Duration>,
    /// Use the addresses 127.N.*.*; `auto` picks a free N, to run several sandboxes concurrently
    #[arg(long, value_name = "N|auto", default_value = "0")]
    subnet: Subnet,
    /// Show what each process waits for, and not only once it has taken 10 s
    #[arg(long, short)]
    verbose: bool,
    /// Set by drills that break the resolver
    #[arg(long, hide = true)]
    voters_by_name: bool,
    /// Set by `--detach` for the process that it starts
    #[arg(long, hide = true)]
    detached: bool,
}

/// Who gets the output.
#[derive(Debug, Clone, Copy)]
enum Audience {
    /// A person at a terminal, or a script that reads `--json`.
    Caller { json: bool },
    /// The `rhumb up --detach` that started this process and waits for it.
    Detacher,
}

pub fn run(options: &Options, drills: Drills) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let audience = if options.detached {
        // A new session, so that neither Ctrl-C nor closing the terminal stops the sandbox.
        nix::unistd::setsid().context("cannot start a new session")?;
        Audience::Detacher
    } else if options.detach {
        let report = runtime.block_on(detach::start(&options.data.dir, options.verbose))?;
        return options.output.print(&report, || report.summary(&Invocation::current(&options.data.dir)));
    } else {
        // Tests hold their sandboxes by this, so that these exit with the test.
        lifeline::watch().context("cannot watch the parent process")?;
        Audience::Caller { json: options.output.json }
    };
    // The emulated network uses two files for each connection between regions.
    daemon::raise_open_files();
    // The error also goes to the log, since the caller may be gone.
    runtime.block_on(up(options, drills, audience)).inspect_err(|error| {
        if options.detached {
            send(&Message::Failed(failure::chain(error)));
        }
    })
}

async fn up(options: &Options, drills: Drills, audience: Audience) -> anyhow::Result<()> {
    let rhumb = Invocation::current(&options.data.dir);
    let mut progress = match audience {
        Audience::Caller { .. } => Progress::on_stderr(options.verbose),
        Audience::Detacher => Progress::Pipe(None),
    };
    let prepared = Sandbox::prepare(options, drills, &mut progress).await;
    if prepared.is_err() {
        progress.end();
    }
    let mut sandbox = prepared?;
    progress.begin(&sandbox.layout);
    let lived = sandbox.live(&mut progress, audience, &rhumb).await;
    progress.end();
    sandbox.view.end();
    print_in_background(format!("stopping {}", sandbox.layout.regions));
    sandbox.stop().await;
    lived
}

fn present(report: &Report, audience: Audience, rhumb: &Invocation) -> anyhow::Result<()> {
    match audience {
        Audience::Detacher => send(&Message::Ready(Box::new(report.clone()))),
        Audience::Caller { json: true } => {
            stdout::print_json(report)?;
        }
        Audience::Caller { json: false } => {
            stdout::print(&report.summary(rhumb))?;
            say!("\nCtrl-C stops everything.");
        }
    }
    Ok(())
}

/// Also indexes the manual, if that was asked for.
async fn until_ready(begun: Started, steps: mpsc::Sender<Step>) -> Result<Option<String>, NotReady> {
    let for_manual = begun.seed.served.embedder.is_some().then(|| (begun.layout.clone(), begun.key.clone()));
    ready::everything(begun, steps).await?;
    let Some((layout, key)) = for_manual else { return Ok(None) };
    manual::index(&layout, &key).await.map(Some).map_err(|error| NotReady {
        instance: Instance { region: layout.regions.names()[0].clone(), role: Role::Edge },
        problem: format!("cannot index the manual: {}", failure::chain(&error).join(": ")),
    })
}

/// The cluster keeps its tools, so every start after one with `--tool` needs their server.
fn start_tools(
    is_requested: bool,
    layout: &Layout,
    kept: Option<&Layout>,
    paths: &Paths,
) -> anyhow::Result<Option<Tools>> {
    if is_requested {
        std::fs::write(paths.tool_marker(), "")?;
    } else if !paths.tool_marker().exists() {
        return Ok(None);
    }
    tool_server::start(layout)?;
    Ok(Some(Tools {
        address: layout.tool_server(),
        last_address: kept.map(Layout::tool_server),
        is_requested,
    }))
}

/// A running sandbox, and the sources of everything that can happen to it.
struct Sandbox {
    layout: Layout,
    paths: Paths,
    certificate_life: Option<Duration>,
    report: Report,
    network: Network,
    /// Hidden until everything is ready.
    view: View,
    supervisor: Supervisor,
    exited: mpsc::Receiver<Exit>,
    requests: mpsc::Receiver<Request>,
    steps: mpsc::Receiver<Step>,
    /// None after everything is ready. It returns the vector store of the manual.
    waiting: Option<JoinHandle<Result<Option<String>, NotReady>>>,
    signals: Signals,
    data: Claim,
    _subnet: Claim,
    looks: Interval,
}

enum Event {
    Step(Step),
    Ready(Result<Option<String>, NotReady>),
    Exited(Exit),
    Request(Request),
    Signal,
    DataRemoved,
}

impl Sandbox {
    /// Locks the data directory, writes all files, listens for other commands, and starts the processes.
    async fn prepare(options: &Options, drills: Drills, progress: &mut Progress) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("cannot find the path of this binary")?;
        // The configuration of agents names it.
        anyhow::ensure!(program.to_str().is_some(), "the path {program:?} is not UTF-8; move this binary");
        let paths = make_data(&options.data.dir)?;
        let data = claim::data(&paths)?;
        let kept = kept_layout_if_any(&paths)?;
        let wanted = wanted_layout(kept.as_ref(), options.regions.as_ref(), options.voters, &paths)?;
        let at = |subnet| Layout { subnet, voters_by_name: options.voters_by_name, ..wanted.clone() };
        let (subnet, _subnet) = claim::subnet(options.subnet, kept.as_ref().map(|kept| kept.subnet), at)?;
        let layout = at(subnet);
        for region in layout.regions.names().iter().filter(|region| places::known(region).is_none()) {
            let Place { latitude, longitude } = places::locate(region);
            say!("note: {region} is not a known place; using latitude {latitude}, longitude {longitude}");
        }
        if options.rtt > Some(VOTERS_RTT_MAX) {
            say!(
                "note: voters in different regions may fail to keep a leader if --rtt is above {VOTERS_RTT_MAX:?}"
            );
        }
        let served = served_model::find(&paths, &options.models, &mut |now| progress.download(now)).await?;
        let written = write::everything(&layout, &paths, &program, options.certificate_life, kept.is_none())?;
        let step_time_ms = options.step_time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let Written { cluster, key, key_is_new } = written;
        let models = Vec::from_iter(served.models.iter().map(ServedModel::offer));
        let intent = Seed::new(&layout, &cluster, (&key, key_is_new), served, step_time_ms);
        let tools =
            start_tools(options.tool, &layout, kept.as_ref(), &paths).context("cannot start the tool")?;
        let intent = Seed { tools, ..intent };
        logs::put_aside(&paths, &layout).context("cannot move the logs of the last start")?;

        let signals = Signals::new().context("cannot listen for signals")?;
        let (questions, requests) = mpsc::channel(QUESTIONS_MAX);
        let listener = control::listen(&paths)
            .with_context(|| format!("cannot listen for other commands in {}", paths.data().display()))?;
        tokio::spawn(control::serve(listener, questions));
        let seed = getrandom::u64().context("cannot get random bytes from the operating system")?;
        let network = Network::start(layout.network(options.rtt), seed)?;
        let (mut supervisor, exited) = Supervisor::new(program, layout.clone(), paths.clone());
        for instance in layout.instances() {
            supervisor.start(&instance)?;
        }
        let console = console::start(&layout, &paths, &key, &Invocation::current(&options.data.dir), drills);
        let console = Some(console.context("cannot start the console")?);
        let report = Report::new(&layout, &paths, &key, &models[0].name);
        let report = Report { console, models, ..report };
        let (step, steps) = mpsc::channel(STEPS_MAX);
        let begun = Started { layout: layout.clone(), paths: paths.clone(), key, seed: intent };
        let waiting = Some(tokio::spawn(until_ready(begun, step)));
        let looks = tokio::time::interval(LOOK_EVERY);
        Ok(Self {
            layout,
            paths,
            certificate_life: options.certificate_life,
            report,
            network,
            view: View::Hidden,
            supervisor,
            exited,
            requests,
            steps,
            waiting,
            signals,
            data,
            _subnet,
            looks,
        })
    }

    /// Keeps the sandbox running until it is stopped, or until a process fails before all are ready.
    async fn live(
        &mut self,
        progress: &mut Progress,
        audience: Audience,
        rhumb: &Invocation,
    ) -> anyhow::Result<()> {
        loop {
            match self.next().await {
                Event::Step(step) => progress.step(&step),
                Event::Ready(Ok(vector_store)) => {
                    self.report.vector_store = vector_store;
                    served_model::settle(&self.paths)?;
                    progress.end();
                    present(&self.report, audience, rhumb)?;
                    if matches!(audience, Audience::Caller { json: false }) {
                        self.view = View::start_on_terminal(&self.layout, &self.paths, &self.network)
                            .context("cannot show the live state")?;
                    }
                }
                Event::Ready(Err(not_ready)) => {
                    progress.end();
                    return Err(self.blame(&not_ready.instance, &not_ready.to_string(), rhumb));
                }
                Event::Exited(exit) => {
                    self.supervisor.remove(&exit);
                    let Exit { instance, pid, status } = exit;
                    if self.waiting.is_some() {
                        progress.end();
                        let problem = format!("{instance} (process {pid}) exited during its start: {status}");
                        return Err(self.blame(&instance, &problem, rhumb));
                    }
                    let again = rhumb.command(&format!("sandbox start {instance}"));
                    let ended =
                        format!("{instance} (process {pid}) exited: {status}; restart it with `{again}`");
                    self.view.print(ended);
                }
                Event::Request(Request { question, response }) => {
                    let is_last = question == Question::Stop;
                    // The caller may be gone.
                    let _ = response.send(self.answer(question));
                    if is_last {
                        return Ok(());
                    }
                }
                Event::Signal if self.waiting.is_some() => {
                    progress.end();
                    anyhow::bail!("interrupted before everything was ready");
                }
                Event::Signal => return Ok(()),
                // Without the directory no command could find this process, not even `rhumb down`.
                Event::DataRemoved => bail!("the data directory {} was removed", self.paths.data().display()),
            }
        }
    }

    async fn next(&mut self) -> Event {
        let ready = async {
            match &mut self.waiting {
                Some(waiting) => waiting.await.expect("waiting neither panics nor is cancelled"),
                None => std::future::pending().await,
            }
        };
        let removed = async {
            while self.data.is_visible() {
                self.looks.tick().await;
            }
        };
        let event = tokio::select! {
            // In this order, so that the last steps are shown before the end of waiting.
            biased;
            () = self.signals.next() => Event::Signal,
            Some(step) = self.steps.recv() => Event::Step(step),
            Some(exit) = self.exited.recv() => Event::Exited(exit),
            Some(request) = self.requests.recv() => Event::Request(request),
            result = ready => Event::Ready(result),
            () = removed => Event::DataRemoved,
        };
        if matches!(event, Event::Ready(_)) {
            self.waiting = None;
        }
        event
    }

    fn answer(&mut self, question: Question) -> Reply {
        match question {
            Question::Processes => Reply::Processes { processes: self.supervisor.processes() },
            Question::Stop => Reply::Stopping,
            Question::Console => Reply::Console { url: self.report.console.clone() },
            Question::Links => Reply::Links { links: self.network.report() },
            Question::Fault { links, faults } => self.fault(&links, faults),
            Question::Start(instance) => {
                if !self.layout.has(&instance) {
                    let instances = self.layout.instances().filter(|known| known.role == instance.role);
                    let regions: Vec<String> = instances.map(|known| known.region.to_string()).collect();
                    let (role, regions) = (instance.role, regions.join(", "));
                    return Reply::Refused {
                        problem: format!("no {instance} in this sandbox; regions with a {role}: {regions}"),
                    };
                }
                if let Some(pid) = self.supervisor.pid(&instance) {
                    return Reply::AlreadyRuns { pid };
                }
                match self.start(&instance) {
                    Ok(pid) => {
                        self.view.print(format!("started {instance} (process {pid})"));
                        Reply::Started { pid }
                    }
                    Err(error) => Reply::Refused { problem: failure::chain(&error).join(": ") },
                }
            }
        }
    }

    fn fault(&self, links: &[(RegionName, RegionName)], faults: Faults) -> Reply {
        if let Err(error) = self.network.set(links, faults) {
            return Reply::Refused { problem: error.to_string() };
        }
        let named: Vec<String> = links.iter().map(|(from, to)| format!("{from} -> {to}")).collect();
        let which =
            if named.len() > NAMED_MAX { format!("{} directions", named.len()) } else { named.join(", ") };
        self.view.print(format!("link {which}: {}", link::state(&faults)));
        Reply::Links { links: self.network.report() }
    }

    fn start(&mut self, instance: &Instance) -> anyhow::Result<u32> {
        write::identity(&self.layout, &self.paths, instance, self.certificate_life)?;
        Ok(self.supervisor.start(instance)?)
    }

    /// An error with the log of the process that is not ready.
    fn blame(&self, instance: &Instance, problem: &str, rhumb: &Invocation) -> anyhow::Error {
        let text = logs::explain(&self.paths, instance, problem);
        let (role, region) = (instance.role, &instance.region);
        let next = rhumb.command(&format!("logs {role} {region}"));
        anyhow::anyhow!("{text}\n  next: read the whole log with `{next}`")
    }

    /// Stops everything in order. After a second signal, all processes exit immediately, because this one does.
    async fn stop(&mut self) {
        tokio::select! {
            () = self.supervisor.stop(&mut self.exited) => {}
            () = self.signals.next() => print_in_background("second signal; stopping immediately".to_owned()),
        }
    }
}

/// The layout to run: the saved one with the regions that were asked for. Voters cannot move.
fn wanted_layout(
    kept: Option<&Layout>,
    requested: Option<&Regions>,
    voters: Option<u8>,
    paths: &Paths,
) -> anyhow::Result<Layout> {
    let regions =
        || requested.cloned().unwrap_or_else(|| REGIONS_DEFAULT.parse().expect("the default is well formed"));
    let Some(kept) = kept else {
        return Ok(Layout::new(0, regions())
            .with_voters(voters)
            .map_err(|bad| WrongUsage(bad.to_string()))?);
    };
    let data = paths.data().display();
    if kept.voters.is_empty() {
        bail!(
            "{data} belongs to an older version of Rhumb without a control plane; remove it (with its API key), or choose \
             another directory with `--data`"
        );
    }
    if voters.is_some_and(|voters| usize::from(voters) != kept.voters.len()) {
        let problem =
            format!("the number of voters in {data} is fixed; choose another directory with `--data`");
        return Err(WrongUsage(problem).into());
    }
    let layout = Layout { regions: requested.unwrap_or(&kept.regions).clone(), ..kept.clone() };
    let missing: Vec<&str> =
        kept.voters.iter().filter(|voter| layout.host(voter).is_none()).map(RegionName::as_str).collect();
    if missing.is_empty() {
        return Ok(layout);
    }
    Err(WrongUsage(format!(
        "the control plane in {data} has voters in {}, which cannot be left out; add {} to --regions, or choose \
         another directory with `--data`",
        kept.voters.iter().map(RegionName::as_str).collect::<Vec<_>>().join(", "),
        missing.join(", ")
    ))
    .into())
}

/// Prints without blocking, because a terminal that was paused with Ctrl-S must not delay the stop.
fn print_in_background(words: String) {
    std::thread::spawn(move || say!("{words}"));
}

/// Creates the data directory. Only its owner can read it, since it contains keys.
pub fn make_data(data: &Path) -> anyhow::Result<Paths> {
    let cannot = || format!("cannot use {} as a data directory", data.display());
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(data).with_context(cannot)?;
    let paths = Paths::below(data.canonicalize().with_context(cannot)?);
    // Keys must not get into a repository.
    std::fs::write(paths.data().join(".gitignore"), "*\n").with_context(cannot)?;
    Ok(paths)
}

/// The signals that end a command.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
    /// Handled, because its default would leave the terminal without echo.
    quit: Signal,
}

impl Signals {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
            _ = self.quit.recv() => {}
        }
    }
}

/// The regions of a new sandbox.
pub const REGIONS_DEFAULT: &str = "us-east,eu-west,ap-south";
/// How long a sandbox keeps running after `rm -r .rhumb`.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const QUESTIONS_MAX: usize = 32;
/// Two links, in both directions.
const NAMED_MAX: usize = 4;
const STEPS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(kept: Option<&str>, requested: Option<&str>) -> anyhow::Result<Layout> {
        let kept = kept.map(|regions| Layout::new(3, regions.parse().unwrap()));
        let requested = requested.map(|regions| regions.parse().unwrap());
        wanted_layout(kept.as_ref(), requested.as_ref(), None, &Paths::below("/tmp/x".into()))
    }

    #[test]
    fn a_sandbox_keeps_its_regions_and_its_voters() {
        assert_eq!(wanted(None, None).unwrap().voters.len(), 3);
        assert_eq!(wanted(Some("a"), None).unwrap().regions.names().len(), 1);
        let grown = wanted(Some("a"), Some("a,b,c")).unwrap();
        assert_eq!((grown.voters.len(), grown.regions.names().len()), (1, 3));
        let rejected = wanted(Some("a,b,c"), Some("a,b")).unwrap_err().to_string();
        assert!(rejected.contains("add c to --regions"), "{rejected}");
    }

    #[test]
    fn an_older_sandbox_is_rejected() {
        let older: Layout = serde_json::from_str(r#"{"subnet":0,"regions":["a"]}"#).unwrap();
        let rejected = wanted_layout(Some(&older), None, None, &Paths::below("/tmp/x".into())).unwrap_err();
        assert!(rejected.to_string().contains("`--data`"), "{rejected}");
    }
}
