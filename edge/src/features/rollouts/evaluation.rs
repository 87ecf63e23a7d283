//! Asks both versions of a rollout the cases of its evaluation, if the leader has chosen this edge for that.

use crate::Edge;
use crate::base::entrance::Entrance;
use crate::features::batches::retention;
use crate::features::rollouts::target::Target;
use crate::features::transcripts::stock::{self, FoundExport};
use client::VoterList;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use rollout::cases::{self, BadCases, Case};
use rollout::misses::{self, Miss};
use routing::HardwareId;
use routing::RoutingTable;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use types::NodeKey;
use types::evidence::Evaluated;
use types::intent::{Evaluation, Rollout};

pub(crate) struct Evaluations {
    own_name: NodeKey,
    voters: VoterList,
    running: Mutex<Vec<Running>>,
}

struct Running {
    rollout: Arc<Rollout>,
    progress: Arc<Mutex<Evaluated>>,
    _task: AbortOnDropHandle<()>,
}

/// What all cases of one evaluation share.
struct Asking<'a> {
    edge: &'a Edge,
    rollout: &'a Rollout,
    export: Option<&'a FoundExport>,
    progress: &'a Mutex<Evaluated>,
}

impl Evaluations {
    pub(crate) fn new(own_name: NodeKey, voters: VoterList) -> Self {
        Self { own_name, voters, running: Mutex::default() }
    }

    /// Starts and ends evaluations as the table says, and returns how far they are.
    pub(crate) fn follow(&self, edge: &Arc<Edge>, table: &RoutingTable) -> Vec<Evaluated> {
        let mut running = self.running.lock();
        let mut before = std::mem::take(&mut *running);
        for rollout in table.traffic.values().filter_map(|traffic| traffic.rollout.as_ref()) {
            let own = rollout.evaluation.as_ref().filter(|it| it.edge.as_ref() == Some(&self.own_name));
            let Some(evaluation) = own else { continue };
            // In another step, the new version may run in another region.
            let is_same = |it: &mut Running| {
                let known = &it.rollout;
                (&known.model, known.started_unix_ms, known.stage)
                    == (&rollout.model, rollout.started_unix_ms, rollout.stage)
            };
            let known = before.extract_if(.., is_same).next();
            running.push(known.unwrap_or_else(|| self.start(edge, rollout, evaluation.clone())));
        }
        running.iter().map(|it| it.progress.lock().clone()).collect()
    }

    fn start(&self, edge: &Arc<Edge>, rollout: &Arc<Rollout>, evaluation: Evaluation) -> Running {
        let progress = Arc::new(Mutex::new(Evaluated {
            model: rollout.model.clone(),
            started_unix_ms: rollout.started_unix_ms,
            done: 0,
            missed_by_both: 0,
            missed_by_old: 0,
            missed_by_new: Vec::new(),
            problem: None,
        }));
        let task = tokio::spawn(run(
            edge.clone(),
            self.voters.clone(),
            rollout.clone(),
            evaluation,
            progress.clone(),
        ));
        Running { rollout: rollout.clone(), progress, _task: AbortOnDropHandle::new(task) }
    }
}

async fn run(
    edge: Arc<Edge>,
    voters: VoterList,
    rollout: Arc<Rollout>,
    evaluation: Evaluation,
    progress: Arc<Mutex<Evaluated>>,
) {
    let (cases, export) = loop {
        match read(&edge, &voters, &evaluation).await {
            Ok(read) => break read,
            Err(why) => progress.lock().problem = Some(format!("the edge cannot read its file: {why}")),
        }
        sleep(AGAIN_AFTER).await;
    };
    let Some([old, new]) = Target::both(&edge, Entrance::EvaluationCase, &rollout) else { return };
    let asking = &Asking { edge: &edge, rollout: &rollout, export: export.as_ref(), progress: &progress };
    let ask = |at: usize| {
        let (case, old, new) = (&cases[at], &old, &new);
        async move {
            let ask = |target| asking.ask_case(target, case);
            let (by_old, by_new) = tokio::join!(ask(old), ask(new));
            let [by_old, by_new] = misses::compare(&by_old, &by_new);
            (case.line, (by_old, by_new))
        }
    };
    let mut results = stream::iter(0..cases.len()).map(ask).buffered(AT_ONCE);
    while let Some((line, missed)) = results.next().await {
        let mut progress = progress.lock();
        (progress.done, progress.problem) = (progress.done + 1, None);
        match missed {
            (true, true) => progress.missed_by_both += 1,
            (true, false) => progress.missed_by_old += 1,
            (false, true) => progress.missed_by_new.push(line),
            (false, false) => {}
        }
    }
}

async fn read(
    edge: &Edge,
    voters: &VoterList,
    evaluation: &Evaluation,
) -> Result<(Vec<Case>, Option<FoundExport>), String> {
    let Evaluation { file, export, .. } = evaluation;
    let (bytes, export) = match export {
        Some(name) => {
            let found = stock::find_export(edge, name).await.map_err(|error| error.why)?;
            (found.read(0..file.bytes).await.map_err(|error| error.why)?.into(), Some(found))
        }
        None => {
            let read = client::files::read(&edge.dialer, voters, *file).await;
            (read.map_err(|status| status.message().to_owned())?, None)
        }
    };
    // Thousands of patterns take seconds to compile.
    let parsed = tokio::task::spawn_blocking(move || cases::parse(&String::from_utf8_lossy(&bytes))).await;
    match parsed.map_err(|error| error.to_string())? {
        Ok(cases) => Ok((cases, export)),
        // The parser's own words could quote a prompt.
        Err(BadCases::Line { line, .. }) if export.is_some() => Err(format!("line {line} is no valid case")),
        Err(error) => Err(error.to_string()),
    }
}

async fn is_missed(target: Target<'_>, rollout: &Rollout, case: &Case) -> Option<bool> {
    let reply = target.chat_as_batch(case.request(&rollout.model)).await;
    reply.is_missed(|response| case.is_met_by(response))
}

impl Asking<'_> {
    /// Tries until it has asked on each kind of hardware.
    async fn ask_case(&self, target: &Target<'_>, case: &Case) -> Vec<Miss<HardwareId>> {
        loop {
            let problem = match self.confined(target).await {
                Ok(target) => match target.misses(|target| is_missed(target, self.rollout, case)).await {
                    Some(misses) => return misses,
                    None if self.export.is_some() => {
                        "a version has no replica with room for it in the tenant's regions"
                    }
                    None => "a version has no replica with room for it",
                },
                Err(problem) => problem,
            };
            self.progress.lock().problem = Some(problem.to_owned());
            sleep(AGAIN_AFTER).await;
        }
    }

    /// The cases of an export go only to the regions that its tenant has now, and nowhere once it is erased.
    async fn confined<'t>(&self, target: &Target<'t>) -> Result<Target<'t>, &'static str> {
        let Some(export) = self.export else { return Ok(target.clone()) };
        let may_be_used = export.may_be_used(self.edge).await.map_err(|_| "the store of its export fails")?;
        let policy = retention::policy(self.edge, &export.marker.item.owner).filter(|_| may_be_used);
        let policy = policy.ok_or("its export has expired, or was erased or hidden")?;
        Ok(target.within(policy.regions.as_deref()))
    }
}

const AT_ONCE: usize = 8;
const AGAIN_AFTER: Duration = Duration::from_secs(2);
