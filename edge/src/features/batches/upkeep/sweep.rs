//! Reads the index of a store, erases what is due, and notes the grace periods of what is hidden.
//!
//! A sweep takes a request for each thousand items. So it runs when something is due or has changed, and else each hour:
//! nothing is kept for less than that, except the background responses with `store: false`.

use super::{TICK, Upkeep};
use crate::features::batches::retention;
use crate::features::batches::stores::store::{AT_ONCE, PAGE, Unavailable};
use batch::names::{GRACE, INDEX, Marker};
use batch::retention::{Clocks, Grace, Standing};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::admin::stores::HiddenData;
use types::intent::Revision;
use types::{Owner, UnixMs};

/// What a sweep has found.
#[derive(Default)]
struct Sweep {
    items: u64,
    next_due: Option<UnixMs>,
    hidden: Vec<HiddenData>,
    /// The first thing that has failed without stopping it.
    problem: Option<Unavailable>,
}

/// Never returns.
pub(super) async fn keep_sweeping(upkeep: &Upkeep) {
    let Upkeep { edge, store, .. } = upkeep;
    loop {
        while !upkeep.has_voter() {
            sleep(TICK).await;
        }
        let changes = edge.stores.sweeps_due();
        let mut sweep = Sweep::default();
        let read = sweep.run(upkeep).await;
        let Sweep { items, next_due, mut hidden, problem } = sweep;
        let has_failed = read.is_err() || problem.is_some();
        upkeep.problems.lock()[1] = read.clone().err().or(problem).map(|problem| problem.why);
        hidden.sort_by_key(|it| (!it.is_unknown, it.erased_unix_ms));
        let more_hidden = hidden.split_off(hidden.len().min(REPORTED_MAX)).len() as u64;
        upkeep.report(|swept| {
            if read.is_ok() {
                swept.content.items = Some(items);
                swept.content.hidden = hidden;
                swept.content.more_hidden = more_hidden;
            }
        });
        let ended = Instant::now();
        let pages = u32::try_from(items / PAGE as u64).unwrap_or(u32::MAX);
        sleep(TICK + (PAUSE_PER_PAGE * pages).min(SWEEP_EACH)).await;
        let mut was_busy = false;
        loop {
            sleep(TICK).await;
            was_busy |= store.is_busy() || edge.stores.duty(store).1;
            let is_expired = next_due.is_some_and(|due| due <= clocks(upkeep).earlier);
            let pause = if has_failed || is_expired || edge.stores.is_former(store) && pages == 0 {
                SOON
            } else if was_busy {
                WHILE_BUSY
            } else if items > 0 || edge.tenants.keeps_any_files() {
                SWEEP_EACH
            } else {
                Duration::MAX
            };
            if ended.elapsed() >= pause || edge.stores.sweeps_due() != changes {
                break;
            }
        }
    }
}

impl Sweep {
    async fn run(&mut self, upkeep: &Upkeep) -> Result<(), Unavailable> {
        if !upkeep.may_have_items()? {
            return Ok(());
        }
        let store = &upkeep.store;
        let mut periods = read_periods(upkeep).await?;
        let mut listing = store.list_after(INDEX, "").await?;
        let mut markers = Vec::<Marker>::new();
        loop {
            let name = listing.next().await?;
            let marker = name.as_ref().and_then(|(name, _)| Marker::parse(name));
            if let Some(Marker { item, .. }) = markers.first()
                && (name.is_none() || marker.as_ref().is_some_and(|next| next.item.owner != item.owner))
            {
                let owner = item.owner.clone();
                let swept = self.sweep_owner(upkeep, &owner, &markers, periods.remove(&owner)).await;
                self.problem = self.problem.take().or(swept.err());
                markers.clear();
            }
            markers.extend(marker);
            if name.is_none() {
                break;
            }
        }
        for owner in periods.keys() {
            store.delete(&name_of_period(owner)).await?;
        }
        Ok(())
    }

    /// `markers` are all that the owner has, in order.
    async fn sweep_owner(
        &mut self,
        upkeep: &Upkeep,
        owner: &Owner,
        markers: &[Marker],
        stored: Option<Grace>,
    ) -> Result<(), Unavailable> {
        let Upkeep { edge, store, .. } = upkeep;
        // Before the standing, which may then only be newer.
        let known = edge.stores.known_revision();
        let standing = retention::standing(edge, owner, &store.region);
        let now = clocks(upkeep);
        let grace =
            standing.rule.map(|rule| Grace::under(rule, stored, edge.stores.grace(&store.region), now));
        let (due, is_cut_short) = self.judge(owner, markers, (&standing, grace.as_ref(), known), now).await;
        if !upkeep.has_voter() {
            self.items += due.len() as u64;
            self.next_due = Some(now.earlier);
            return Ok(());
        }
        let mut erased = Ok(());
        if !due.is_empty() {
            let resisting = upkeep.erase_all(owner, &due, markers.len()).await;
            self.items += resisting.as_ref().map_or(due.len(), BTreeMap::len) as u64;
            erased = store.unmark(&due, &resisting?).await;
            store.note_erased(owner);
        }
        match grace.filter(|_| is_cut_short && !edge.stores.lacks_orders()) {
            grace if grace == stored => {}
            Some(grace) => store.put(&name_of_period(owner), proto::json::text(&grace)).await?,
            None => store.delete(&name_of_period(owner)).await?,
        }
        erased
    }

    /// Counts the items that stay. Returns the markers of the others, and whether a rule cuts the time of any short.
    async fn judge(
        &mut self,
        owner: &Owner,
        markers: &[Marker],
        (standing, grace, known): (&Standing, Option<&Grace>, Revision),
        now: Clocks,
    ) -> (Vec<Marker>, bool) {
        let mut due = Vec::new();
        let mut is_cut_short = false;
        let mut hidden = None;
        for of_item in markers.chunk_by(|one, other| one.item == other.item) {
            tokio::task::coop::consume_budget().await;
            let Some(fate) = standing.fate_of_item(of_item, grace, known) else { continue };
            is_cut_short |= fate.hidden_from.is_some() && !standing.is_erased(&of_item[0]);
            if fate.erased_at <= now.earlier {
                due.extend_from_slice(of_item);
                continue;
            }
            self.items += 1;
            self.next_due = Some(self.next_due.map_or(fate.erased_at, |next| next.min(fate.erased_at)));
            if fate.hidden_from.is_some_and(|from| from <= now.earlier) {
                let is_unknown = standing.rule.is_none();
                let first = || HiddenData {
                    owner: owner.clone(),
                    is_unknown,
                    items: 0,
                    erased_unix_ms: fate.erased_at,
                };
                let hidden = hidden.get_or_insert_with(first);
                hidden.items += 1;
                hidden.erased_unix_ms = hidden.erased_unix_ms.min(fate.erased_at);
            }
        }
        self.hidden.extend(hidden);
        (due, is_cut_short)
    }
}

/// With a voter that tells no time, nothing expires.
fn clocks(Upkeep { edge, .. }: &Upkeep) -> Clocks {
    let has_second = edge.stores.follower_state().voter.is_some();
    if has_second { retention::clocks(edge) } else { Clocks::new(edge.clock.wall(), UnixMs(0)) }
}

/// A period that cannot be parsed begins again.
async fn read_periods(Upkeep { store, .. }: &Upkeep) -> Result<BTreeMap<Owner, Grace>, Unavailable> {
    let names = store.list(GRACE).await?.into_iter().map(|(name, _)| name);
    let read = async |name: String| {
        let grace = store.get(&name).await?.and_then(|json| serde_json::from_slice(&json).ok());
        Ok::<_, Unavailable>(name.rsplit('/').next().and_then(Owner::parse).zip(grace))
    };
    let periods: Vec<_> =
        stream::iter(Vec::from_iter(names)).map(read).buffer_unordered(AT_ONCE).try_collect().await?;
    Ok(periods.into_iter().flatten().collect())
}

fn name_of_period(owner: &Owner) -> String {
    format!("{GRACE}/{owner}")
}

/// So sweeps cost a store at most a quarter of a request each second, however often tenants change.
const PAUSE_PER_PAGE: Duration = Duration::from_secs(4);
const SOON: Duration = Duration::from_secs(30);
const WHILE_BUSY: Duration = Duration::from_mins(10);
const SWEEP_EACH: Duration = Duration::from_hours(1);
const REPORTED_MAX: usize = 50;
