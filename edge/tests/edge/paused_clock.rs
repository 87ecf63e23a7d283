//! When an edge starts a second attempt or stops waiting, to the millisecond.
//!
//! The edge and its nodes run in real time. A request without a connection runs on the runtime that polls it, and
//! here that one has a paused clock. So the timers of the request advance only when the test says so.

use crate::intent::{VERSION, key};
use crate::node::{Act, TEXTS};
use crate::world::{Running, SOON, STREAM, Scene, World, body};
use edge::{Collected, Config, Handle};
use routing::round::Round;
use routing::{Budgets, HEDGE_SAMPLES_MIN, Waits};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, yield_now};
use tokio_util::sync::CancellationToken;
use types::{Monotonic, NodeKey, header};

const MILLISECOND: Duration = Duration::from_millis(1);
const STEP: Duration = Duration::from_millis(5);
const NEAR: &str = "us-east";
const FAR: &str = "eu-west";

/// The fields are dropped in this order: requests end before their edge does.
struct PausedWorld {
    paused: Runtime,
    edge: Arc<Handle>,
    world: World,
    real: Runtime,
}

impl PausedWorld {
    fn start() -> Self {
        let real = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let paused = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let (world, edge) = real.block_on(async {
            let scene = Scene::stored().await;
            let file = scene.file(None);
            let prepared = edge::prepare(Config::try_from(file.clone()).unwrap()).unwrap();
            let shutdown = CancellationToken::new();
            let (started, handle) = oneshot::channel();
            let run =
                edge::run_with_handle(prepared, shutdown.clone(), Box::new(|it| drop(started.send(it))));
            let running = Running { run: tokio::spawn(run), shutdown: shutdown.drop_guard() };
            let world = scene.around(running, file).await;
            world.until_metric("rhumb_edge_nodes_serving", |count| count == 2.0).await;
            (world, Arc::new(handle.await.unwrap()))
        });
        Self { paused, edge, world, real }
    }

    /// Starts a request, and returns when the near node has it.
    fn ask(&self, act: Act) -> JoinHandle<Collected> {
        self.world.near.will([act]);
        let edge = self.edge.clone();
        let request = self.paused.spawn(async move {
            edge.post(&key("anyone"), "/v1/chat/completions", body(STREAM).into()).unwrap().await
        });
        self.until("the near node is asked", || !self.world.near.seen().is_empty());
        request
    }

    /// Starts a request, and returns when the edge has its first event.
    fn begin(&self, act: Act) -> JoinHandle<Collected> {
        let request = self.ask(act);
        let page =
            format!("/requests/{}", self.world.near.seen()[0].headers[header::REQUEST_ID].to_str().unwrap());
        self.until("the response begins", || {
            self.real.block_on(self.world.admin(&page)).body.contains(r#""began""#)
        });
        request
    }

    fn finish(&self, request: JoinHandle<Collected>) {
        self.until("the response ends", || request.is_finished());
        let response = self.paused.block_on(request).unwrap();
        assert!(response.body.ends_with(b"data: [DONE]\n\n"), "{}", String::from_utf8_lossy(&response.body));
    }

    /// Runs the requests while their clock stands still. A runtime that yields never advances it.
    fn until(&self, what: &str, is_reached: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_reached() {
            assert!(began.elapsed() < 6 * SOON, "not in time: {what}");
            self.paused.block_on(yield_now());
            std::thread::yield_now();
        }
    }

    /// Advances the clock from timer to timer, and runs what is due at the end.
    fn pass(&self, time: Duration) {
        self.paused.block_on(async {
            tokio::time::sleep(time).await;
            yield_now().await;
        });
    }

    /// Advances the clock in small steps until the condition holds, and returns how long that took.
    fn pass_until(&self, what: &str, limit: Duration, is_reached: impl Fn() -> bool) -> Duration {
        let mut passed = Duration::ZERO;
        while !is_reached() {
            assert!(passed < limit, "not within {limit:?}: {what}");
            self.pass(STEP);
            passed += STEP;
        }
        passed
    }

    /// The edge counts an attempt when it chooses the node, so no network lies between the timer and this figure.
    fn attempts(&self, region: &str) -> f64 {
        let series = format!(r#"rhumb_edge_routed_total{{to_region="{region}"}}"#);
        self.real.block_on(self.world.metric(&series)).unwrap()
    }
}

/// The delay of a hedge according to `routing`, if all first tokens have taken `usual`.
fn hedge_delay(usual: Duration) -> Duration {
    let node: NodeKey = "us-east/n1".parse().unwrap();
    let version = VERSION.parse().unwrap();
    let now = Monotonic::default();
    let mut budgets = Budgets::default();
    for _ in 0..HEDGE_SAMPLES_MIN {
        budgets.first_token(&node.region, version, usual, now);
    }
    let mut round = Round::first(1, Waits::default(), now);
    round.sent(node.clone());
    round.second_after(usual, &node.region, version, &budgets, now).unwrap().0
}

#[test]
fn a_hedge_starts_at_its_delay_and_no_sooner() {
    // One is shorter, and one longer than the interval at which the edge looks for a node for a second attempt.
    for usual in [90 * MILLISECOND, 800 * MILLISECOND] {
        let edge = PausedWorld::start();
        for _ in 0..HEDGE_SAMPLES_MIN {
            let request = edge.ask(Act::Later(Box::new(Act::Serve)));
            edge.pass(usual);
            edge.world.near.go_on();
            edge.finish(request);
        }
        let delay = hedge_delay(usual);
        assert!(usual < delay && delay < usual * 5 / 4, "{delay:?}");

        let request = edge.ask(Act::HangAfter(0));
        // Timers round up to a millisecond.
        edge.pass(Duration::from_millis(delay.as_millis() as u64) - MILLISECOND);
        assert_eq!(edge.attempts(FAR), 0.0, "a hedge before {delay:?}");
        edge.pass(2 * MILLISECOND);
        assert_eq!(edge.attempts(FAR), 1.0, "no hedge after {delay:?}");
        edge.finish(request);
    }
}

#[test]
fn a_silent_stream_is_resumed_after_seven_tenths_of_a_second() {
    let edge = PausedWorld::start();
    let request = edge.begin(Act::HangAfter(1));
    edge.pass(699 * MILLISECOND);
    assert_eq!(edge.attempts(FAR), 0.0, "the stream is resumed too early");
    // The edge adds the time of one step at the node.
    edge.pass(51 * MILLISECOND);
    assert_eq!(edge.attempts(FAR), 1.0, "the stream is not resumed in time");
    edge.finish(request);
}

#[test]
fn a_hanging_resume_is_replaced_within_a_second() {
    let before_the_head = || Act::Later(Box::new(Act::Serve));
    for (loss, resume, limit_ms) in [
        (Act::DieAfter(1), Act::HangAfter(0), 1000),
        (Act::DieAfter(2), before_the_head(), 1000),
        // These include the silence before the first resume.
        (Act::HangAfter(1), Act::HangAfter(0), 1700),
        (Act::HangAfter(2), before_the_head(), 1700),
    ] {
        let case = format!("{loss:?}, {resume:?}");
        let limit = limit_ms * MILLISECOND;
        let edge = PausedWorld::start();
        edge.world.far.will([resume]);
        let request = edge.begin(loss);
        let until_first = edge.pass_until(&case, limit, || edge.attempts(FAR) == 1.0);
        edge.until("the far node is asked", || !edge.world.far.seen().is_empty());
        let until_second = edge.pass_until(&case, limit - until_first, || edge.attempts(NEAR) == 2.0);
        assert!(until_second >= 300 * MILLISECOND - STEP, "{case}: a second resume after {until_second:?}");
        edge.finish(request);
    }
}

#[test]
fn a_stream_that_hangs_after_its_finish_reason_ends_before_it_would_be_resumed() {
    let edge = PausedWorld::start();
    let request = edge.begin(Act::HangAfter(TEXTS.len()));
    edge.pass_until("the response ends", 700 * MILLISECOND, || {
        assert_eq!(edge.attempts(FAR), 0.0);
        request.is_finished()
    });
    edge.finish(request);
}
