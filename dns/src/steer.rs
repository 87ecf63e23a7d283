//! Builds the answers for all domains whenever an input changes, while load shifts, and to renew signatures.

use crate::inputs::Inputs;
use crate::intent::Intent;
use crate::locator::Locator;
use crate::zone;
use arc_swap::ArcSwap;
use daemon::sabotage;
use nameserver::{Catalog, Locate, Signatures, Zone};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use steering::{Levels, Situation};
use tokio::sync::watch;
use tokio::time::timeout;
use types::intent::Domain;
use types::{DomainName, RegionName};

pub(crate) struct Steering {
    region: RegionName,
    signatures: Signatures,
    updated: Instant,
    is_shifting: bool,
    pub(crate) catalog: Arc<ArcSwap<Catalog>>,
    /// What is behind the catalog, for operators.
    pub(crate) plans: Arc<ArcSwap<Plans>>,
}

pub(crate) type Plans = BTreeMap<DomainName, Plan>;

/// How the clients of one domain are steered now.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) levels: Levels,
    pub(crate) locator: Arc<Locator>,
    /// The last one without errors, with the locator that its areas belong to.
    pub(crate) zone: Option<(Arc<Zone>, Locate)>,
    pub(crate) problem: Option<String>,
}

impl Steering {
    pub(crate) fn new(region: RegionName) -> Self {
        let (signatures, catalog, plans) = Default::default();
        Self { region, signatures, updated: Instant::now(), is_shifting: false, catalog, plans }
    }

    /// Never returns.
    pub(crate) async fn keep_updating(mut self, mut inputs: watch::Receiver<Inputs>) {
        loop {
            let _ = timeout(if self.is_shifting { STEP } else { REFRESH_EVERY }, inputs.changed()).await;
            let current = inputs.borrow_and_update().clone();
            tokio::task::block_in_place(|| self.update(&current));
        }
    }

    pub(crate) fn update(&mut self, inputs: &Inputs) {
        let Some(intent) = &inputs.intent else { return };
        // Time counts towards a shift only since the change that began it.
        let elapsed = if self.is_shifting { self.updated.elapsed() } else { Duration::ZERO };
        (self.updated, self.is_shifting) = (Instant::now(), false);
        let before = self.plans.load_full();
        let plan = |domain: &Domain| {
            (domain.name.clone(), self.plan(domain, intent, inputs, before.get(&domain.name), elapsed))
        };
        let plans: Plans = intent.domains.iter().map(plan).collect();
        // Resolvers that are refused ask a name server whose edges and keys are current.
        let is_silent =
            inputs.is_revoked || sabotage::is_off("fail-open") && !inputs.health.down().is_empty();
        let zones = plans.values().filter(|_| !is_silent).filter_map(|plan| plan.zone.clone()).collect();
        self.catalog.store(Arc::new(Catalog::new(zones)));
        self.plans.store(Arc::new(plans));
    }

    fn plan(
        &mut self,
        domain: &Domain,
        intent: &Intent,
        inputs: &Inputs,
        before: Option<&Plan>,
        elapsed: Duration,
    ) -> Plan {
        let (fleet, none) = (&intent.fleet, Levels::default());
        let locator = before.map(|it| it.locator.clone()).filter(|it| it.fits(domain, fleet, inputs));
        let locator = locator.unwrap_or_else(|| Arc::new(Locator::new(domain, fleet, inputs, &self.region)));
        let (levels, elapsed) = before.map_or((&none, Duration::MAX), |it| (&it.levels, elapsed));
        let situation = Situation { domain, name: &domain.name, fleet, health: &inputs.health, levels };
        let levels = situation.levels_after(elapsed);
        let situation = Situation { levels: &levels, ..situation };
        self.is_shifting |= situation.levels_after(STEP) != levels;

        let data = zone::data(situation, &locator.areas, intent);
        let table = locator.table.clone();
        let locate: Locate = Arc::new(move |address| table.locate(address));
        let (zone, problem) = match Zone::build(&data, &mut self.signatures, SystemTime::now()) {
            Ok(zone) => (Some((Arc::new(zone), locate)), None),
            Err(bad) => {
                let problem =
                    format!("zone {} has an error, so its previous answers stay: {bad}", domain.name);
                if before.is_none_or(|before| before.problem.as_ref() != Some(&problem)) {
                    tracing::error!(problem, "cannot build a zone");
                }
                (before.and_then(|before| before.zone.clone()), Some(problem))
            }
        };
        Plan { levels, locator, zone, problem }
    }
}

const STEP: Duration = Duration::from_millis(500);
/// Signatures are renewed after days, but the clock may have been corrected.
const REFRESH_EVERY: Duration = Duration::from_secs(60);
