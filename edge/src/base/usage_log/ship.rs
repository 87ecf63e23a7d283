//! Sends closed usage records to the ledger, which counts each exactly once, however often it is sent.
//!
//! The ledger tracks how far it has counted each log and says so in every response; that alone decides what is sent
//! next. The log releases a record only once the ledger and every export have it.
//!
//! | Response | What follows |
//! |---|---|
//! | none | the next voter, after a longer pause each time; everything waits on disk |
//! | applied, repeated | continue with the next record |
//! | expected | continue with the record that it names. Records that the ledger counted and forgot are not sent again |
//! | too many lines | send fewer lines |
//! | too old | leave out the older hours, counted in `rhumb_edge_usage_too_old_total` |
//! | ahead | wait; once this edge's clock is right again, usage from the future counts as of now |
//! | too many logs, full | ask again every 30 s |
//! | another edge's log, malformed | the same, and the log is marked as refused ([`super::spool`]) |

use super::Recorder;
use super::export::Export;
use super::roll_up::{self, HOUR_MS, SumOptions};
use super::spool::Adopted;
use client::usage::{RollUpSender, Unanswered};
use futures_util::FutureExt;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use types::roll_up::{RollUpRefusal, RolledUp};
use usage::{Status, UsageLog};

/// Sends records until `stop`, and then those that are left, if a voter accepts them.
///
/// The ledger gets none while the edge `has_debts`. The first draw of a day or month starts from the recorded usage, so a
/// debt that is paid after its usage has arrived would count twice.
pub(crate) async fn keep_shipping(
    recorder: Arc<Recorder>,
    sender: RollUpSender,
    has_debts: impl Fn() -> bool + Send + Sync + 'static,
    stop: CancellationToken,
) {
    let ledger =
        Ledger { sender, has_debts: Box::new(has_debts), is_answering: true, not_before: Instant::now() };
    let last = {
        let (log, stop) = (recorder.log.clone(), stop.clone());
        async move {
            stop.cancelled().await;
            // A request that does not end must not hold back the records of the others.
            let _ = timeout(CLOSING_MAX, until_closed(&log)).await;
        }
    };
    let own = Shipment::new(&recorder, &recorder.log, last);
    let alarms = Alarms::default();
    let mut shipper = Shipper { recorder, ledger, own, adopted: None, adopt_at: Instant::now(), alarms };
    let mut tick = interval(EACH);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        // An interrupted roll-up is sent again, which is safe.
        stop.run_until_cancelled(shipper.round()).await;
    }
    let _ = timeout(LAST_WITHIN, shipper.last()).await;
    shipper.own.release();
    shipper.skip_rejected().await;
    let Status { unshipped, open, stuck, .. } = shipper.recorder.log.status();
    if unshipped > 0 {
        tracing::warn!(unshipped, "unsent usage records remain on disk for the next process of this edge");
    }
    if let (Some(why), 1..) = (stuck, open) {
        tracing::error!(%why, open, "failed to write usage records before exit; only their totals may be kept");
    }
}

struct Shipper {
    recorder: Arc<Recorder>,
    ledger: Ledger,
    own: Shipment,
    adopted: Option<(Adopted, Shipment)>,
    /// When to look for a log to adopt.
    adopt_at: Instant,
    alarms: Alarms,
}

/// The connection to the ledger.
struct Ledger {
    sender: RollUpSender,
    has_debts: Box<dyn Fn() -> bool + Send + Sync>,
    is_answering: bool,
    /// No roll-up is sent before, since the last one had no response.
    not_before: Instant,
}

/// One log, and how far the ledger and the exports have its records.
struct Shipment {
    log: Arc<UsageLog>,
    ledger: Cursor,
    exports: Vec<Export>,
}

/// How far the ledger has counted a log.
#[derive(Debug)]
struct Cursor {
    /// The sequence of the record that the ledger expects next.
    next: u64,
    lines_max: usize,
    oldest_hour: u32,
    newest_hour: u32,
    /// Nothing more of this log is sent before.
    not_before: Instant,
    refused: Option<RollUpRefusal>,
}

/// The result of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// There was nothing to send.
    Nothing,
    Moved,
    Waits,
}

/// What was logged already, so that each problem is logged once.
#[derive(Debug, Default)]
struct Alarms {
    is_full: bool,
    is_stuck: bool,
    is_refused: bool,
    damaged_frames: u64,
}

impl Shipper {
    async fn round(&mut self) {
        self.alarms.look(&self.recorder.log.status());
        let Self { recorder, ledger, own, .. } = self;
        ledger.steps(recorder, own).await;
        self.skip_rejected().await;
        self.adopt().await;
        self.measure();
    }

    /// Marks this process's own log as soon as the ledger rejects it, since this process may be killed: records of the
    /// next one must not wait behind it.
    async fn skip_rejected(&mut self) {
        if self.own.ledger.is_rejected() && !std::mem::replace(&mut self.alarms.is_refused, true) {
            let recorder = self.recorder.clone();
            let _ = spawn_blocking(move || recorder.spool.skip(&recorder.log)).await;
        }
    }

    /// Sends the records that a dead process left, and removes its log.
    async fn adopt(&mut self) {
        if self.adopted.is_none() && self.adopt_at <= Instant::now() {
            self.adopt_at = Instant::now() + ADOPT_EACH;
            let recorder = self.recorder.clone();
            match spawn_blocking(move || {
                recorder.spool.adopt(Instant::now()).inspect(|adopted| inherit(&recorder, adopted.as_ref()))
            })
            .await
            {
                Ok(Ok(adopted)) => {
                    self.adopted = adopted.map(|adopted| {
                        let log = adopted.log.clone();
                        // Its last writes close the requests that were open when the process died.
                        let last = async move { until_closed(&log).await };
                        let shipment = Shipment::new(&self.recorder, &adopted.log, last);
                        (adopted, shipment)
                    });
                }
                Ok(Err(error)) => {
                    tracing::error!(?error, "failed to read the usage logs of earlier processes");
                }
                Err(error) => tracing::error!(%error, "failed to look for usage logs of earlier processes"),
            }
        }
        let Self { recorder, ledger, adopted, .. } = self;
        let Some((adopted, shipment)) = adopted else { return };
        ledger.steps(recorder, shipment).await;
        let status = adopted.log.status();
        if shipment.ledger.is_rejected() {
            // There may be others.
            self.adopt_at = Instant::now();
            let (spool, left) = (self.recorder.spool.clone(), self.adopted.take());
            let skip = move || {
                if let Some((adopted, _)) = &left {
                    spool.skip(&adopted.log);
                }
            };
            // Closing the log waits for its last write.
            let _ = spawn_blocking(skip).await;
            return;
        }
        if !is_closed(&status) || status.unshipped > 0 {
            return;
        }
        for export in &mut shipment.exports {
            export.ended().await;
        }
        self.measure();
        let Some((adopted, _)) = self.adopted.take() else { return };
        // There may be another.
        self.adopt_at = Instant::now();
        let (spool, directory) = (self.recorder.spool.clone(), adopted.log.directory().to_owned());
        match spawn_blocking(move || spool.remove(adopted)).await {
            Ok(Ok(())) => {
                tracing::info!(directory = %directory.display(), "sent all records of a usage log and removed it");
            }
            Ok(Err(error)) => tracing::error!(?error, "failed to remove a usage log whose records were sent"),
            Err(error) => tracing::error!(%error, "removing a usage log ended unexpectedly"),
        }
    }

    /// Sends what is left when this edge stops. If no voter accepts it now, the next process sends it.
    async fn last(&mut self) {
        let Self { recorder, ledger, own, .. } = self;
        loop {
            let status = recorder.log.status();
            match ledger.steps(recorder, own).await {
                Step::Moved => {}
                Step::Nothing if is_closed(&status) => break,
                Step::Waits if status.open == 0 => break,
                // Records that were just closed are on disk with the next sync.
                Step::Waits | Step::Nothing => sleep(CLOSING_PAUSE).await,
            }
        }
        for export in &mut own.exports {
            export.ended().await;
        }
    }

    fn measure(&mut self) {
        let metrics = &self.recorder.metrics.usage;
        let last = self.recorder.log.status().last_sequence;
        metrics.wait_for("ledger", last.saturating_sub(self.own.ledger.next - 1));
        for export in &self.own.exports {
            metrics.wait_for(export.to(), last.saturating_sub(export.durable()));
        }
        let adopted = self.adopted.iter_mut().flat_map(|(_, shipment)| &mut shipment.exports);
        self.own.exports.iter_mut().chain(adopted).for_each(|export| export.measure(metrics));
    }
}

/// The lines of batches that another log holds may be decided after it is gone.
fn inherit(recorder: &Recorder, adopted: Option<&Adopted>) {
    if let Some(Err(error)) = adopted.map(|adopted| recorder.log.inherit(&adopted.log)) {
        tracing::error!(%error, "failed to take over the usage of batches from an earlier process");
    }
}

impl Shipment {
    /// The log gets no more records after `last`.
    fn new(
        recorder: &Recorder,
        log: &Arc<UsageLog>,
        last: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let exports = recorder.destinations.start(log, &recorder.edge, last.shared());
        Self { log: log.clone(), ledger: Cursor::from_log(log), exports }
    }

    /// Lets the log release the records that the ledger and all exports have.
    fn release(&self) {
        let exported = self.exports.iter().map(Export::durable).min().unwrap_or(u64::MAX);
        self.log.shipped(exported.min(self.ledger.next - 1));
    }
}

impl Ledger {
    async fn steps(&mut self, recorder: &Recorder, shipment: &mut Shipment) -> Step {
        for _ in 0..STEPS_MAX {
            let step = self.step(recorder, shipment).await;
            shipment.release();
            if step != Step::Moved {
                return step;
            }
        }
        Step::Moved
    }

    /// Sends one batch, if there is one.
    async fn step(&mut self, recorder: &Recorder, shipment: &mut Shipment) -> Step {
        let Shipment { log, ledger: cursor, .. } = shipment;
        let status = log.status();
        // Released records are not sent again, even if the ledger has forgotten the log.
        let after = status.shipped.max(cursor.next - 1);
        if status.last_sequence <= after {
            return Step::Nothing;
        }
        let now = Instant::now();
        if now < cursor.not_before || now < self.not_before || (self.has_debts)() {
            return Step::Waits;
        }
        let reading = log.clone();
        let read = spawn_blocking(move || reading.closed_after(after, RECORDS_MAX, BYTES_MAX)).await;
        let batch = match read {
            Ok(Ok(batch)) => batch,
            Ok(Err(error)) => {
                tracing::error!(?error, "failed to read usage records; trying again");
                return cursor.wait();
            }
            Err(error) => {
                tracing::error!(%error, "reading usage records ended unexpectedly; trying again");
                return cursor.wait();
            }
        };
        // A request may have run up a debt, and ended, while the log was read.
        if (self.has_debts)() {
            return Step::Waits;
        }
        let options = SumOptions {
            edge: &recorder.edge,
            first: cursor.next,
            lines_max: cursor.lines_max,
            oldest_hour: cursor.oldest_hour,
            newest_hour: cursor.newest_hour,
        };
        let summed = roll_up::sum(&batch, &options);
        let response = match self.sender.roll_up(&summed.roll_up).await {
            Ok(response) => response,
            Err(Unanswered { status, pause }) => {
                recorder.metrics.usage.roll_ups.with_label_values(&["unanswered"]).inc();
                self.not_before = Instant::now() + pause;
                if std::mem::replace(&mut self.is_answering, false) {
                    tracing::warn!(%status, "no voter accepts usage records; keeping them on disk");
                }
                return Step::Waits;
            }
        };
        if !std::mem::replace(&mut self.is_answering, true) {
            tracing::info!("a voter accepts usage records again");
        }
        recorder.metrics.usage.roll_ups.with_label_values(&[label(&response)]).inc();
        if let RolledUp::Applied { .. } = response {
            if summed.too_old > 0 {
                recorder.metrics.usage.too_old.inc_by(summed.too_old);
                tracing::error!(requests = summed.too_old, "dropped usage that is too old for the ledger");
            }
            if let Some(ended) = summed.oldest_ms {
                recorder.metrics.usage.lag_seconds.observe(now_ms().saturating_sub(ended) as f64 / 1000.0);
            }
        }
        // The status is read again, since more may have been closed and counted meanwhile.
        cursor.answered(&response, &log.status())
    }
}

impl Cursor {
    fn from_log(log: &UsageLog) -> Self {
        Self {
            next: log.status().shipped.saturating_add(1),
            lines_max: LINES_MAX,
            oldest_hour: 0,
            newest_hour: u32::MAX,
            not_before: Instant::now(),
            refused: None,
        }
    }

    fn answered(&mut self, response: &RolledUp, status: &Status) -> Step {
        match response {
            RolledUp::Applied { last } | RolledUp::Repeated { last } => {
                self.go_on(last.saturating_add(1), status)
            }
            RolledUp::Expected { next } if *next != self.next => {
                if *next <= status.shipped {
                    tracing::warn!(
                        log = %status.log,
                        next,
                        shipped = status.shipped,
                        "the ledger forgot usage that it had counted; not sending it again"
                    );
                }
                self.go_on(*next, status)
            }
            // The ledger expects what was just sent: a pause, to avoid a busy loop.
            RolledUp::Expected { .. } => self.wait(),
            RolledUp::Refused(refusal) => self.refused(refusal, status),
        }
    }

    fn go_on(&mut self, next: u64, status: &Status) -> Step {
        if next > status.last_sequence.saturating_add(1) {
            tracing::error!(
                log = %status.log,
                next,
                last = status.last_sequence,
                "the ledger has counted more records than this usage log has; the log may be an old copy"
            );
        }
        *self = Self {
            next: next.max(1),
            lines_max: self.lines_max,
            oldest_hour: 0,
            newest_hour: u32::MAX,
            not_before: self.not_before,
            refused: None,
        };
        Step::Moved
    }

    fn refused(&mut self, refusal: &RollUpRefusal, status: &Status) -> Step {
        let is_new = self.refused.as_ref().map(discriminant) != Some(discriminant(refusal));
        if is_new {
            tracing::error!(log = %status.log, %refusal, "the ledger rejected usage records");
        }
        self.refused = Some(refusal.clone());
        match refusal {
            RollUpRefusal::TooManyLines { most } => {
                let most = usize::try_from(*most).unwrap_or(usize::MAX);
                if most == 0 || most >= self.lines_max {
                    return self.wait();
                }
                self.lines_max = most;
                Step::Moved
            }
            // Older hours may have been counted before the ledger forgot them.
            RollUpRefusal::TooOld { oldest } if *oldest > self.oldest_hour => {
                self.oldest_hour = *oldest;
                Step::Moved
            }
            // Once this edge's clock is right again, usage from the future counts as of now. Until then it waits, since
            // the ledger's clock may be the wrong one.
            RollUpRefusal::Ahead { newest } if this_hour() <= *newest && *newest < self.newest_hour => {
                self.newest_hour = this_hour();
                Step::Moved
            }
            RollUpRefusal::TooOld { .. }
            | RollUpRefusal::Ahead { .. }
            | RollUpRefusal::Malformed(_)
            | RollUpRefusal::OtherEdge(_)
            | RollUpRefusal::TooManyLogs { .. }
            | RollUpRefusal::Full { .. } => self.wait(),
        }
    }

    /// The ledger will never accept this log.
    fn is_rejected(&self) -> bool {
        matches!(self.refused, Some(RollUpRefusal::OtherEdge(_) | RollUpRefusal::Malformed(_)))
    }

    fn wait(&mut self) -> Step {
        self.not_before = Instant::now() + REFUSED_PAUSE;
        Step::Waits
    }
}

impl Alarms {
    fn look(&mut self, status: &Status) {
        let full = status.full;
        if let (Some(full), false) = (full, self.is_full) {
            tracing::warn!(why = %full.why, since_unix_ms = full.since.0, "usage log full");
        }
        if full.is_none() && self.is_full {
            tracing::info!("usage log has room again");
        }
        self.is_full = full.is_some();
        if let (Some(why), false) = (status.stuck, self.is_stuck) {
            tracing::error!(%why, "failed to write to the usage log");
        }
        self.is_stuck = status.stuck.is_some();
        if status.damaged_frames > self.damaged_frames {
            let (frames, bytes) = (status.damaged_frames, status.damaged_bytes);
            tracing::error!(frames, bytes, "usage log damaged; using the records that are still readable");
        }
        self.damaged_frames = status.damaged_frames;
    }
}

/// Whether all requests that have a record are closed and have a sequence.
fn is_closed(status: &Status) -> bool {
    status.open == 0 && status.queued == 0 && status.tallies == 0
}

async fn until_closed(log: &UsageLog) {
    while !is_closed(&log.status()) {
        sleep(CLOSING_PAUSE).await;
    }
}

fn label(response: &RolledUp) -> &'static str {
    match response {
        RolledUp::Applied { .. } => "applied",
        RolledUp::Repeated { .. } => "repeated",
        RolledUp::Expected { .. } => "out-of-order",
        RolledUp::Refused(_) => "refused",
    }
}

fn this_hour() -> u32 {
    u32::try_from(now_ms() / HOUR_MS).unwrap_or(u32::MAX)
}

fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// Not more often, since all edges share the ledger's disks.
const EACH: Duration = Duration::from_secs(1);
/// Batches of one log in one round, so that an adopted log is sent too while this edge has much to send.
const STEPS_MAX: usize = 32;
/// Some megabytes in memory.
const RECORDS_MAX: usize = 10_000;
const BYTES_MAX: u64 = 4 << 20;
/// The ledger's own maximum.
const LINES_MAX: usize = 1_000;
/// Seldom enough: a process that is being replaced drains for longer than this.
const ADOPT_EACH: Duration = Duration::from_secs(5);
/// An operator has to fix the cause, which takes longer.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
const CLOSING_PAUSE: Duration = Duration::from_millis(50);
/// Enough for two syncs of the log.
const CLOSING_MAX: Duration = Duration::from_secs(1);
/// Less than service managers give a process to exit.
pub(crate) const LAST_WITHIN: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;
    use usage::Options;

    #[test]
    fn usage_from_the_future_counts_as_of_now() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = UsageLog::open(dir.path(), "us-east/e1".parse().unwrap(), Options::default()).unwrap();
        let (mut cursor, before) = (Cursor::from_log(&log), this_hour());
        // The ledger accepts hours up to a day ahead.
        let ahead = RolledUp::Refused(RollUpRefusal::Ahead { newest: before + 24 });
        assert_eq!(cursor.answered(&ahead, &log.status()), Step::Moved);
        assert!((before..=this_hour()).contains(&cursor.newest_hour));
        assert_eq!(cursor.answered(&ahead, &log.status()), Step::Waits, "moving the hours did not help");
    }
}
