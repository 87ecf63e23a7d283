//! Counts the requests of a simulated edge for the planner, as `edge/src/base/demand.rs` does.

use types::fleet::{Demand, Flow};

#[derive(Debug, Default)]
pub struct DemandCounter {
    started_ms: u64,
    flows: Vec<CountedFlow>,
}

/// Names a flow of one [`DemandCounter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlowIndex(usize);

#[derive(Debug)]
struct CountedFlow {
    flow: Flow,
    /// The time of the last report that found a request, and the arrivals until then.
    active_ms: u64,
    arrived_when_active: u64,
}

impl DemandCounter {
    pub fn new(started_ms: u64) -> Self {
        Self { started_ms, flows: Vec::new() }
    }

    /// Finds or adds the flow with the model, version, regions and class of `kind`, which comes from [`crate::flow`].
    pub fn flow(&mut self, kind: &Flow) -> FlowIndex {
        let is_same = |CountedFlow { flow, .. }: &CountedFlow| {
            flow.model == kind.model
                && flow.version == kind.version
                && flow.regions == kind.regions
                && flow.priority == kind.priority
        };
        if let Some(index) = self.flows.iter().position(is_same) {
            return FlowIndex(index);
        }
        self.flows.push(CountedFlow { flow: kind.clone(), active_ms: 0, arrived_when_active: 0 });
        FlowIndex(self.flows.len() - 1)
    }

    pub fn arrive(&mut self, index: FlowIndex) {
        let flow = &mut self.flows[index.0].flow;
        flow.arrived += 1;
        flow.open += 1;
    }

    pub fn end(&mut self, index: FlowIndex, is_served: bool) {
        let flow = &mut self.flows[index.0].flow;
        flow.open -= 1;
        flow.served += u64::from(is_served);
    }

    /// The requests of all flows that have arrived and not ended.
    pub fn open(&self) -> u32 {
        self.flows.iter().map(|counted| counted.flow.open).sum()
    }

    /// `held` has the flow of each request that waits at the edge.
    pub fn report(&mut self, held: impl IntoIterator<Item = FlowIndex>, now_ms: u64) -> Demand {
        let mut flows = Vec::from_iter(self.flows.iter_mut().map(|counted| counted.report(now_ms)));
        for index in held {
            flows[index.0].held += 1;
        }
        // Each start has its own number.
        Demand { boot: self.started_ms + 1, uptime_ms: now_ms - self.started_ms, flows, ..Demand::default() }
    }
}

impl CountedFlow {
    fn report(&mut self, now_ms: u64) -> Flow {
        let Flow { arrived, open, .. } = self.flow;
        if open > 0 || arrived != self.arrived_when_active || arrived == 0 {
            self.active_ms = now_ms;
            self.arrived_when_active = arrived;
        }
        Flow { idle_ms: now_ms - self.active_ms, ..self.flow.clone() }
    }
}
