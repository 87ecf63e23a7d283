//! `rhumb drill load`: sends load as clients would, and measures what they get.
//!
//! In reading order:
//! - [`trace`], [`arrivals`] and [`prompt`]: what to send, and when
//! - [`Destination`] and [`target`]: where to send it
//! - [`run`], [`send`] and [`response`]: sending the requests and reading the responses
//! - [`record`] and [`recorder`]: the result of each request
//! - [`summary`], [`report`] and [`progress`]: the numbers, and how they are shown

pub mod arrivals;
pub mod progress;
pub mod prompt;
pub mod record;
pub mod recorder;
pub mod report;
pub mod response;
pub mod run;
pub mod send;
pub mod summary;
pub mod target;
pub mod trace;

use anyhow::Context;
use arrivals::{Clipped, LENGTH_MAX, Playback, Poisson, Rate, SPAN_MAX, Schedule, Span};
use clap::Args;
use clap::builder::RangedU64ValueParser;
use disk::files;
use http::HeaderValue;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigHandler, Signal, signal as set_signal};
use progress::Indicator;
use recorder::Recorder;
use report::{Facts, Report};
use run::{Run, Update};
use send::Client;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use target::Target;
use terminal::failure::WrongUsage;
use terminal::options::Output;
use terminal::{duration, say};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use trace::Form;

/// Send load to an endpoint and measure what its clients get
///
/// Arrivals are planned in advance and never wait for responses, so a slow server gets the same load
/// as a fast one. All times count from when a request was scheduled, not from when it was sent:
/// delays of this client are included (no coordinated omission), and "sent late by" shows them.
///
/// Results of a request:
///   served     the stream ended with [DONE], or the whole response arrived
///   refused    the server rejected it with status 4xx or 503
///   failed     it ended before any text arrived, or with another 5xx
///   broken     some text arrived, then an error or an end without [DONE]
///   not sent   --in-flight-max requests were running already
///
/// First-token and inter-token times cover all streams, end-to-end times cover served requests.
/// Ctrl-C ends a run early and prints the report; requests still running count as abandoned. The
/// exit status is 0 whatever the results, unless --fail-on-error is given.
#[derive(Debug, Args)]
#[group(skip)]
#[command(verbatim_doc_comment, after_long_help = EXAMPLES)]
pub struct Load {
    /// Average arrivals per second, over all regions together; the gaps are exponential (Poisson). 1..50 is a ramp
    #[arg(long, value_name = "R", default_value = "10", allow_negative_numbers = true)]
    #[arg(conflicts_with = "trace", help_heading = ARRIVALS)]
    rate: Rate,
    /// How long to send requests; the run ends when all have finished [default: 30s, or the whole trace]
    #[arg(long, value_name = "TIME", value_parser = duration_of_run, help_heading = ARRIVALS)]
    duration: Option<Duration>,
    /// Seed for arrivals, lengths and words, to repeat a run [default: random, printed at the start]
    #[arg(long, value_name = "N", help_heading = ARRIVALS)]
    seed: Option<u64>,
    /// Replay the times and lengths of a recorded trace
    ///
    /// Reads the CSV files of Azure (TIMESTAMP, ContextTokens, GeneratedTokens), BurstGPT and Vidur, also as a
    /// spreadsheet saves them, and the JSON lines of Mooncake (timestamp in ms, input_length, output_length, hash_ids) and
    /// Qwen-Bailian (with chat_id; in seconds). Prompts that start with the same hash IDs start with the same text.
    #[arg(long, value_name = "FILE", help_heading = ARRIVALS)]
    trace: Option<PathBuf>,
    /// Replay the trace this many times as fast
    #[arg(long, value_name = "X", default_value = "1", value_parser = speed, allow_negative_numbers = true)]
    #[arg(requires = "trace", help_heading = ARRIVALS)]
    speed: f64,
    /// Shorten prompts of the trace to this [default: 512 for the sandbox's built-in model, else no limit]
    #[arg(long, value_name = "N", value_parser = tokens(), requires = "trace", help_heading = ARRIVALS)]
    prompt_tokens_max: Option<u64>,
    /// Shorten outputs of the trace to this [default: 256 for the sandbox's built-in model, else no limit]
    #[arg(long, value_name = "N", value_parser = tokens(), requires = "trace", help_heading = ARRIVALS)]
    output_tokens_max: Option<u64>,
    /// Prompt tokens per hash ID; fewer shrink all prompts and keep their shared prefixes [default: 512, for Qwen-Bailian 16]
    #[arg(long, value_name = "N", help_heading = ARRIVALS)]
    #[arg(value_parser = RangedU64ValueParser::<u64>::new().range(1..=trace::BLOCK_TOKENS), requires = "trace")]
    block_tokens: Option<u64>,

    /// Length of prompts in tokens of the built-in model: one number, or a range such as 16..64
    #[arg(long, value_name = "N|A..B", default_value = "16..64", conflicts_with = "trace", help_heading = REQUESTS)]
    prompt_tokens: Span,
    /// Output tokens per request: one number, or a range
    #[arg(long, value_name = "N|A..B", default_value = "32", conflicts_with = "trace", help_heading = REQUESTS)]
    output_tokens: Span,
    /// Let the model end its responses; otherwise vLLM's field ignore_eos asks for the full length
    #[arg(long, help_heading = REQUESTS)]
    let_end: bool,
    /// Request non-streaming responses instead of streams; there are no first-token times then
    #[arg(long, help_heading = REQUESTS)]
    no_stream: bool,
    /// Send turns of the Responses API over WebSockets instead of chats; each connection carries one turn at a time
    #[arg(long, conflicts_with = "no_stream", help_heading = REQUESTS)]
    websocket: bool,
    /// Time limit for a request
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration::parse_some)]
    #[arg(help_heading = REQUESTS)]
    timeout: Duration,
    /// Maximum number of running requests; arrivals above it count as "not sent" and are not delayed
    #[arg(long, value_name = "N", default_value_t = 1000, help_heading = REQUESTS)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=IN_FLIGHT_MAX))]
    in_flight_max: usize,

    #[command(flatten)]
    output: Output,
    /// Write one line of JSON per request to this file
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Exit with 1 if any request was refused, failed, broken or not sent, or if there were none
    #[arg(long)]
    fail_on_error: bool,
}

/// Where requests go, and with which key.
pub struct Destination {
    pub targets: Vec<Target>,
    /// `Bearer …`; none for a server without keys.
    pub authorization: Option<HeaderValue>,
    pub model: String,
    /// The target, for people.
    pub place: String,
    /// Given with `--url`, so the server may not be Rhumb.
    pub is_url: bool,
}

impl Load {
    pub fn run(self, mut destination: Destination) -> anyhow::Result<ExitCode> {
        let seed = self.seed.unwrap_or_else(|| u64::from(fastrand::u32(..)));
        let count = destination.targets.len();
        let (schedule, clipped) = self.schedule(&destination, seed)?;
        self.have_enough_files(count)?;
        for target in &mut destination.targets {
            target.idle_max = idle_max(self.in_flight_max, count);
        }
        let mut recorder = self.record.as_deref().map(Recorder::create).transpose()?;
        self.announce(&destination, &schedule, clipped, seed);
        let names: Vec<Option<String>> =
            destination.targets.iter().map(|target| target.region.clone()).collect();
        let mut indicator = Indicator::on_stderr(schedule.length());
        let client = Client {
            targets: destination.targets,
            authorization: destination.authorization,
            model: destination.model,
            streams: !self.no_stream,
            websocket: self.websocket,
            ignore_eos: !self.let_end,
            timeout: self.timeout,
        };
        let client = Arc::new(client);
        let run = Run {
            schedule,
            client: client.clone(),
            in_flight_max: self.in_flight_max,
            stop: CancellationToken::new(),
        };
        let report_update = |update: Update<'_>| match update {
            Update::Ended(record) => {
                if let Some(recorder) = &mut recorder {
                    recorder.write(&record.line(names[record.target].as_deref()));
                }
            }
            Update::Progress(progress) => indicator.update(&progress),
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let finished = runtime.block_on(async {
            stop_on_signal(run.stop.clone())?;
            anyhow::Ok(run.finish(report_update).await)
        })?;
        indicator.end();
        let facts = Facts { seed, clipped, duration: finished.duration, interrupted: finished.interrupted };
        let report = Report::new(&finished.summary, facts, &names);
        self.output.print(&report, || report.render())?;
        let reasons = client.targets.iter().flat_map(Target::reasons).collect();
        for hint in report.hints(!destination.is_url, &reasons) {
            say!("  next: {hint}");
        }
        recorder.map_or(Ok(()), Recorder::end)?;
        let is_bad = self.fail_on_error && (report.requests.errors() > 0 || report.requests.scheduled == 0);
        Ok(if is_bad { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    fn schedule(&self, destination: &Destination, seed: u64) -> anyhow::Result<(Schedule, Clipped)> {
        let targets = destination.targets.len();
        let Some(path) = &self.trace else {
            let demand = Poisson {
                rate: self.rate,
                duration: self.duration.unwrap_or(DURATION_DEFAULT),
                prompt_tokens: self.prompt_tokens,
                output_tokens: self.output_tokens,
            };
            return Ok((Schedule::poisson(demand, targets, seed), Clipped::default()));
        };
        let text = files::read_table(path, trace::BYTES_MAX)
            .with_context(|| format!("cannot read {}", path.display()))?;
        let trace = trace::read(&text).map_err(|error| match &error {
            // The format of compilers, so that editors can jump to the line.
            trace::TraceError::Line { line, reason } => {
                anyhow::anyhow!("{}:{line}: {reason}", path.display())
            }
            _ => anyhow::Error::new(error).context(format!("{} is not a trace", path.display())),
        })?;
        let max = |asked: Option<u64>, small: u64| {
            asked.unwrap_or(if destination.is_url { SPAN_MAX } else { small })
        };
        let playback = Playback {
            speed: self.speed,
            duration: self.duration,
            prompt_tokens_max: max(self.prompt_tokens_max, SANDBOX_PROMPT_TOKENS_MAX),
            output_tokens_max: max(self.output_tokens_max, SANDBOX_OUTPUT_TOKENS_MAX),
            block_tokens: self.block_tokens.unwrap_or(trace.form.block_tokens),
        };
        let schedule = Schedule::trace(trace, playback, targets, seed);
        schedule.with_context(|| format!("{} is too long", path.display()))
    }

    /// Without enough files, connections would fail, and it would look like the server's fault.
    fn have_enough_files(&self, targets: usize) -> anyhow::Result<()> {
        let wanted = files(self.in_flight_max, targets);
        let (soft, hard) =
            getrlimit(Resource::RLIMIT_NOFILE).context("cannot read the limit on open files")?;
        if hard >= wanted {
            // The usual soft limit of 1,024 is meant for programs that `select`.
            return setrlimit(Resource::RLIMIT_NOFILE, soft.max(wanted), hard)
                .context("cannot raise the limit on open files");
        }
        Err(WrongUsage(too_few_files(hard, targets)).into())
    }

    fn announce(&self, destination: &Destination, schedule: &Schedule, clipped: Clipped, seed: u64) {
        let length = seconds(schedule.length());
        let what = match schedule.planned().zip(schedule.form()) {
            None => format!("{} requests/s for {length}", self.rate),
            Some((count, Form { publisher, times, .. })) => {
                format!("{count} requests of a trace ({publisher}, times in {times}) over {length}")
            }
        };
        say!("{what} to {} for {}; --seed {seed}", destination.place, destination.model);
        if clipped != Clipped::default() {
            let Clipped { prompts, outputs } = clipped;
            say!(
                "{prompts} prompts and {outputs} outputs of the trace were shortened to the maximum; --block-tokens \
                 shrinks all prompts in proportion"
            );
        }
    }
}

/// How many files a run may need to have open concurrently.
fn files(in_flight_max: usize, targets: usize) -> u64 {
    let idle = match targets {
        // A request takes an idle connection before it opens one.
        1 => 0,
        _ => targets * idle_max(in_flight_max, targets),
    };
    (in_flight_max + idle) as u64 + OTHER_FILES
}

/// Idle connections to keep for each target: enough for all requests together, whatever the targets before.
fn idle_max(in_flight_max: usize, targets: usize) -> usize {
    in_flight_max.div_ceil(targets)
}

fn too_few_files(hard: u64, targets: usize) -> String {
    let left = usize::try_from(hard.saturating_sub(OTHER_FILES)).unwrap_or(usize::MAX);
    let share = if targets == 1 { left } else { left / 2 };
    // Rounding up may add one connection per target.
    let fits = (share.saturating_sub(targets)..=share).rev().find(|fits| files(*fits, targets) <= hard);
    match fits {
        Some(fits @ 1..) => format!(
            "this process can only open {hard} files; use `--in-flight-max {fits}` or less, or raise the limit with \
             `ulimit -n`"
        ),
        _ => {
            format!(
                "this process can only open {hard} files, too few for any request; raise the limit with `ulimit -n`"
            )
        }
    }
}

/// Ctrl-C, SIGTERM and a closed terminal end the arrivals; the report is still printed.
fn stop_on_signal(stop: CancellationToken) -> io::Result<()> {
    let mut kinds = vec![SignalKind::interrupt(), SignalKind::terminate()];
    // SAFETY: ignoring a signal runs no code of ours, and the handlers below are installed later.
    let before = unsafe { set_signal(Signal::SIGHUP, SigHandler::SigIgn) }?;
    // `nohup` asks a run to outlive its terminal.
    if !matches!(before, SigHandler::SigIgn) {
        kinds.push(SignalKind::hangup());
    }
    for kind in kinds {
        let (mut signal, stop) = (signal(kind)?, stop.clone());
        tokio::spawn(async move {
            signal.recv().await;
            stop.cancel();
        });
    }
    Ok(())
}

/// To the millisecond, the shortest unit of the command line.
fn seconds(length: Duration) -> String {
    format!("{} s", length.as_millis() as f64 / 1000.0)
}

fn speed(text: &str) -> Result<f64, String> {
    let speed = text.parse().ok().filter(|speed| (1.0 / SPEED_MAX..=SPEED_MAX).contains(speed));
    speed.ok_or_else(|| format!("must be a number from {} to {SPEED_MAX}", 1.0 / SPEED_MAX))
}

fn duration_of_run(text: &str) -> Result<Duration, String> {
    let duration = duration::parse_some(text)?;
    if duration > LENGTH_MAX {
        return Err("must be at most 7d".to_owned());
    }
    Ok(duration)
}

fn tokens() -> RangedU64ValueParser<u64> {
    RangedU64ValueParser::new().range(1..=SPAN_MAX)
}

const ARRIVALS: &str = "Arrivals";
const REQUESTS: &str = "Requests";
const EXAMPLES: &str = "\
Examples:
  rhumb drill load --rate 20 --duration 1m --region us-east,eu-west
  rhumb drill load --rate 1..50 --duration 2m
  rhumb drill load --trace azure_llm_2023_conv.csv --speed 2 --duration 5m
  rhumb drill load --trace mooncake_conversation.jsonl --block-tokens 16 --record requests.jsonl
  rhumb drill load --rate 500 --no-stream --output-tokens 1 --json
  RHUMB_KEY=… rhumb drill load --url https://api.example.com/v1 --model llama --prompt-tokens 512..2048";

const DURATION_DEFAULT: Duration = Duration::from_secs(30);
const SPEED_MAX: f64 = 10_000.0;
const IN_FLIGHT_MAX: u64 = 1_000_000;
/// Together three quarters of the built-in model's context, to leave room for the template and rounding.
const SANDBOX_PROMPT_TOKENS_MAX: u64 = 512;
const SANDBOX_OUTPUT_TOKENS_MAX: u64 = 256;
/// Standard streams, the runtime's own files, and a file for `--record`.
const OTHER_FILES: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::raise;

    #[tokio::test]
    async fn a_terminal_that_closes_ends_a_run_like_its_user_would() {
        let stop = CancellationToken::new();
        stop_on_signal(stop.clone()).unwrap();
        raise(Signal::SIGHUP).unwrap();
        tokio::time::timeout(Duration::from_secs(10), stop.cancelled()).await.unwrap();
    }

    #[test]
    fn idle_connections_of_many_regions_are_bounded_and_advice_always_fits() {
        assert_eq!(files(1000, 1), 1000 + OTHER_FILES);
        assert_eq!(files(1000, 20), 2000 + OTHER_FILES);
        for (hard, targets) in [(1024, 1), (1024, 3), (40, 3), (34, 1), (34, 3), (33, 1)] {
            let advice = too_few_files(hard, targets);
            let fits = advice.split("--in-flight-max ").nth(1).map(|rest| rest.split('`').next().unwrap());
            match fits.map(|fits| fits.parse::<usize>().unwrap()) {
                Some(fits) => assert!(fits > 0 && files(fits, targets) <= hard, "{hard} {targets}: {advice}"),
                None => assert!(files(1, targets) > hard, "{hard} {targets}: {advice}"),
            }
            assert!(advice.contains("ulimit -n"), "{advice}");
        }
    }

    #[test]
    fn a_length_is_shown_as_it_was_typed() {
        let shown = [500, 1500, 30_000, 1].map(|millis| seconds(Duration::from_millis(millis)));
        assert_eq!(shown, ["0.5 s", "1.5 s", "30 s", "0.001 s"]);
    }

    #[test]
    fn numbers_out_of_reach_are_wrong_usage() {
        let rate = |text: &str| text.parse::<Rate>().map(|rate| rate.last);
        for bad in ["0", "-1", "1e9", "NaN", "inf", "", "ten", "0..0", "1.."] {
            assert!(rate(bad).is_err() && speed(bad).is_err(), "{bad}");
        }
        assert_eq!((rate("0.5"), rate("100000"), speed("0.0001")), (Ok(0.5), Ok(100_000.0), Ok(0.0001)));
        for bad in ["0", "8d", "-1s", "5"] {
            assert!(duration_of_run(bad).is_err(), "{bad}");
        }
    }
}
