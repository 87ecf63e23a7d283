//! Moves GPUs to the models that clients wait for, when none is free. It runs after all models have been planned.
//!
//! One write drains the replicas that give way, and puts the new replica on their node. There it waits for their GPUs. So no
//! third model takes these in between, edges let their requests wait, and the next leader has nothing left to do.
//!
//! [`spare`] says which replicas may give way.

mod spare;

use crate::census::Site;
use crate::facts::{Facts, Model};
use crate::memory::Memory;
use crate::reconcile::replica_name;
use crate::room::Rooms;
use crate::tracks::Track;
use spare::{Giver, Loss, Spare};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use types::admin::fleet::GpuTransfer;
use types::intent::{
    Change, Expect, GpuSource, Operation, Pool, PoolKey, Replica, ReplicaSpec, ReplicaState, Resource,
    Scaling,
};
use types::{ModelName, Monotonic, NodeName, ZoneName};

/// One version of a model, as the round has left it.
pub(crate) struct Planned<'a> {
    pub(crate) track: &'a Track,
    pub(crate) model: &'a Model,
    pub(crate) sites: Vec<Site<'a>>,
    /// With the `min` that applies now.
    pub(crate) scaling: Option<Scaling>,
    pub(crate) targets: Vec<u32>,
    pub(crate) wants: Vec<Want>,
    /// Its replicas that wait on full nodes.
    pub(crate) homeless: Vec<NodeName>,
}

/// A replica that a model would start, if it got the GPUs.
pub(crate) struct Want {
    pub(crate) pool: PoolKey,
    /// With its id in that pool.
    pub(crate) spec: ReplicaSpec,
    /// A replica that waits on a full node. The new one takes its place.
    pub(crate) homeless: Option<Replica>,
}

/// The changes of each model in one round.
pub(crate) type Changes = BTreeMap<ModelName, Vec<Change>>;

/// Looks for room.
struct Search<'s, 'r> {
    rooms: &'s mut Rooms<'r>,
    /// Replicas of other models that wait on full nodes, and may go on waiting. Agents serve an heir before these.
    waiting: BTreeSet<&'s NodeName>,
    facts: &'s Facts<'r>,
}

/// Room for one replica.
#[derive(Default)]
struct Place<'a> {
    nodes: Vec<NodeName>,
    spares: Vec<Spare<'a>>,
    /// The greatest among the spares; `None` without any.
    loss: Option<Loss>,
}

/// Gives each model that wants GPUs at most one replica, and edits `changes` for that. Returns the models whose changes must
/// be written together.
pub(crate) fn decide<'r>(
    all: &[Planned<'_>],
    memories: &mut BTreeMap<Track, Memory>,
    changes: &mut Changes,
    rooms: &mut Rooms<'r>,
    facts: &Facts<'r>,
) -> BTreeSet<ModelName> {
    let mut takers = Vec::from_iter(all.iter().filter(|planned| !planned.wants.is_empty()));
    // A model without any replica comes before one that is only overloaded.
    takers.sort_by_key(|it| (Reverse(it.priority()), it.sites.iter().any(|site| site.serving() > 0)));
    // Each search looks at a whole region, so those that have failed take turns.
    let turns = takers.len().div_ceil(SEARCHES_MAX);
    let turn = facts.now.since(Monotonic::default()).as_secs() as usize;
    let is_due = |(at, taker): &(usize, &Planned<'_>)| {
        memories[taker.track].refusals < REFUSALS_MAX || (at + turn).is_multiple_of(turns)
    };
    let due = Vec::from_iter(
        takers.into_iter().enumerate().filter(is_due).map(|(_, taker)| taker).take(2 * SEARCHES_MAX),
    );
    let mut involved = BTreeSet::new();
    let mut refused = BTreeSet::new();
    for taker in due {
        if involved.len() >= INVOLVED_MAX {
            break;
        }
        let may_wait_on = all.iter().filter(|it| {
            it.priority() <= taker.priority() && it.model.rollout.is_none() && !it.has_minimum()
        });
        let mut search = Search { rooms, waiting: may_wait_on.flat_map(|it| &it.homeless).collect(), facts };
        let givers =
            all.iter().filter_map(|it| Giver::new(it, &memories[it.track], (taker, &memories[taker.track])));
        // What this round has decided about a model does not show in its sites yet.
        let (settled, busy): (Vec<_>, Vec<_>) =
            givers.partition(|it| !changes.contains_key(&it.planned.track.model));
        let found = taker.wants.iter().filter_map(|want| Some((want, search.find(want, &settled)?)));
        match found.min_by_key(|(_, place)| place.loss) {
            Some((want, place)) => {
                involved.extend(place.spares.iter().map(|spare| spare.model().clone()));
                involved.insert(taker.track.model.clone());
                carry_out(taker, want, place, changes, rooms, facts);
            }
            None if taker.wants.iter().all(|want| search.find(want, &busy).is_none()) => {
                refused.insert(taker.track);
            }
            None => {}
        }
    }
    for planned in all {
        let Some(memory) = memories.get_mut(planned.track) else { continue };
        memory.wants_gpus = !planned.wants.is_empty();
        if refused.contains(planned.track) {
            memory.refusals = memory.refusals.saturating_add(1);
        } else if !memory.wants_gpus || involved.contains(&planned.track.model) {
            memory.refusals = 0;
        }
    }
    involved
}

/// The transfers to the replicas that run or start.
pub(crate) fn stored(models: &BTreeMap<Track, Model>) -> Vec<GpuTransfer> {
    let pools = || models.values().flat_map(|model| model.pools.values()).map(|(pool, _)| pool);
    let replicas = || pools().flat_map(|pool| pool.replicas.iter().map(move |replica| (pool, replica)));
    let draining =
        BTreeSet::from_iter(replicas().filter(|(_, it)| it.state.is_leaving()).map(|(_, it)| &it.name));
    let mut transfers = Vec::new();
    for (pool, replica) in replicas().filter(|(_, replica)| !replica.state.is_leaving()) {
        let Some(node) = replica.nodes.first() else { continue };
        transfers.extend(replica.gpus_from.iter().map(|source| GpuTransfer {
            from: source.model.clone(),
            to: pool.key.model.clone(),
            node: pool.node(node),
            replica: replica.name.clone(),
            is_draining: draining.contains(&source.replica),
        }));
    }
    transfers.dedup();
    transfers
}

/// Whether the last replica of a model is giving way to another.
pub(crate) fn has_given_all(name: &ModelName, model: &Model, facts: &Facts<'_>) -> bool {
    let mut replicas = model.pools.values().flat_map(|(pool, _)| &pool.replicas);
    facts.intent.transfers.iter().any(|it| it.is_draining && it.from == *name)
        && replicas.all(|it| it.state != ReplicaState::Active)
}

impl Planned<'_> {
    fn has_minimum(&self) -> bool {
        self.scaling.is_some_and(|scaling| scaling.min > 0 || scaling.fixed.is_some())
            || !self.model.reservations().is_empty()
            || self.sites.iter().filter_map(|site| site.placement).any(|placement| placement.min > 0)
    }

    fn priority(&self) -> u32 {
        self.model.scaling().map_or(0, |scaling| scaling.priority)
    }
}

impl Place<'_> {
    fn cost(&self) -> (Option<Loss>, usize) {
        (self.loss, self.spares.len())
    }
}

impl Search<'_, '_> {
    /// The place for which other models lose the least.
    fn find<'a>(&mut self, want: &Want, givers: &'a [Giver<'a>]) -> Option<Place<'a>> {
        let region = &want.pool.region;
        let mut by_node = BTreeMap::<&NodeName, Vec<Spare<'a>>>::new();
        let mut names = self.waiting.clone();
        names.extend(want.homeless.iter().map(|replica| &replica.name));
        let spares = givers.iter().flat_map(|giver| giver.spares(region));
        for spare in spares.filter(|spare| spare.keeps_its_streams(self.facts)) {
            names.insert(&spare.replica().name);
            for node in &spare.replica().nodes {
                by_node.entry(node).or_default().push(spare);
            }
        }
        let mut zones = BTreeMap::<&ZoneName, Vec<&NodeName>>::new();
        for (node, zone) in self.rooms.nodes_without(region, &want.spec, |name| names.contains(name)) {
            zones.entry(zone).or_default().push(node);
        }
        let in_zone = |nodes: Vec<&NodeName>| {
            let mut place = Place::default();
            for _ in 0..want.spec.needs.nodes.max(1) {
                let others = nodes.iter().filter(|node| !place.nodes.contains(node));
                let spares = |node| by_node.get(node).map_or(&[][..], Vec::as_slice);
                place = others
                    .filter_map(|node| self.with_node(&place, node, spares(node), want))
                    .min_by_key(Place::cost)?;
            }
            Some(place)
        };
        zones.into_values().filter_map(in_zone).min_by_key(Place::cost)
    }

    /// Adds a node to a place, with as few of its `spares` as make room there.
    fn with_node<'a>(
        &mut self,
        place: &Place<'a>,
        node: &NodeName,
        spares: &[Spare<'a>],
        want: &Want,
    ) -> Option<Place<'a>> {
        let mut fits = |taken: &[Spare<'a>]| {
            let is_own = |name: &NodeName| want.homeless.as_ref().is_some_and(|it| it.name == *name);
            // Without a spare the new replica is no heir, and would only join those that wait.
            let is_gone = |name: &NodeName| {
                is_own(name)
                    || !taken.is_empty() && self.waiting.contains(name)
                    || taken.iter().any(|it| it.replica().name == *name)
            };
            self.rooms.fits_on_without((&want.pool.region, node), &want.spec, is_gone)
        };
        let mut taken = place.spares.clone();
        while !fits(&taken) {
            let left = spares
                .iter()
                .filter(|spare| taken.iter().all(|it| it.replica().name != spare.replica().name));
            let (_, least) =
                left.filter_map(|spare| Some((spare.loss(&taken)?, spare))).min_by_key(|(loss, _)| *loss)?;
            taken.push(*least);
        }
        // An earlier one may have had GPUs of the wrong type, or a share of another GPU.
        for at in (place.spares.len()..taken.len()).rev() {
            let spare = taken.remove(at);
            if !fits(&taken) {
                taken.insert(at, spare);
            }
        }
        let loss = taken.iter().enumerate().filter_map(|(at, spare)| spare.loss(&taken[..at])).max();
        Some(Place { nodes: [&place.nodes[..], std::slice::from_ref(node)].concat(), spares: taken, loss })
    }
}

fn carry_out(
    taker: &Planned<'_>,
    want: &Want,
    place: Place<'_>,
    changes: &mut Changes,
    rooms: &mut Rooms<'_>,
    facts: &Facts<'_>,
) {
    let Want { pool: key, spec, homeless } = want;
    let Some(pool) = edited(changes, taker.model, key) else { return };
    let source =
        |spare: &Spare<'_>| GpuSource { model: spare.model().clone(), replica: spare.replica().name.clone() };
    let replica = Replica {
        name: replica_name(&key.model, &format!("{key} {} transfer", facts.intent.revision)),
        state: ReplicaState::Active,
        spec: spec.id,
        nodes: place.nodes,
        external: None,
        gpus_from: place.spares.iter().map(source).collect(),
    };
    // It has no process, so there is nothing to drain.
    if let Some(homeless) = homeless {
        pool.replicas.retain(|it| it.name != homeless.name);
        rooms.take(key, &Replica { state: ReplicaState::Draining, ..homeless.clone() }, &spec.needs);
    }
    if pool.specs.iter().all(|known| known.id != spec.id) {
        pool.specs.push(spec.clone());
    }
    rooms.take(key, &replica, &spec.needs);
    pool.replicas.push(replica);
    pool.is_blocked = false;

    for spare in place.spares.iter().filter(|spare| !spare.replica().state.is_leaving()) {
        let pool = spare.pool().and_then(|pool| edited(changes, spare.giver.planned.model, &pool.key));
        for replica in
            pool.into_iter().flat_map(|pool| &mut pool.replicas).filter(|it| it.name == spare.replica().name)
        {
            replica.state = ReplicaState::Draining;
        }
    }
}

/// The pool as this round will write it. A write is added if there is none.
fn edited<'c>(changes: &'c mut Changes, model: &Model, key: &PoolKey) -> Option<&'c mut Pool> {
    let changes = changes.entry(key.model.clone()).or_default();
    let is_its =
        |change: &Change| matches!(&change.operation, Operation::Put(Resource::Pool(it)) if it.key == *key);
    if !changes.iter().any(is_its) {
        let (pool, revision) = model.pools.values().find(|(pool, _)| pool.key == *key)?;
        let operation = Operation::Put(Resource::Pool(Box::new(pool.clone())));
        changes.push(Change { expect: Expect::Revision(*revision), operation });
    }
    changes.iter_mut().find_map(|change| match &mut change.operation {
        Operation::Put(Resource::Pool(pool)) if pool.key == *key => Some(&mut **pool),
        _ => None,
    })
}

/// Their changes have to fit into one write. The others follow in the next round.
const INVOLVED_MAX: usize = 10;
/// In one round, for models that have been refused before.
const SEARCHES_MAX: usize = 8;
/// After this many rounds in a row, edges let no request wait. Reports of a GPU that changes hands may disagree for one.
pub(crate) const REFUSALS_MAX: u32 = 2;
