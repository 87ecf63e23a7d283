//! The plan of a simulation: regions, nodes, requests and faults.

use crate::arrivals::Traced;
use crate::name;
use scenario::drill::{Entrance, Tenant};
use scenario::fault::Misbehaviour;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use types::intent::Scaling;
use types::{Place, Priority, RegionName};

#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    /// No requests arrive after this time. Running ones are completed.
    pub lasts: Duration,
    pub regions: Vec<RegionPlan>,
    pub node: NodePlan,
    /// Without it, each node of a region that `serves` has one replica.
    pub scaling: Option<Scaling>,
    pub tenants: Vec<Tenant>,
    pub arrivals: Arrivals,
    pub faults: Vec<(Duration, Fault)>,
    pub settings: Settings,
    /// Only each nth edge knows the nodes, and the requests of the others end when they are admitted. Routing and
    /// planning are timed, which changes no decision.
    pub sample: Option<usize>,
}

/// The first five regions also have a voter.
#[derive(Debug, Clone)]
pub struct RegionPlan {
    pub name: RegionName,
    pub place: Place,
    pub edges: usize,
    pub nodes: usize,
    /// The model is placed here.
    pub serves: bool,
    /// The fewest replicas that the planner keeps here.
    pub replicas_min: u32,
}

/// All nodes are the same until a fault changes one.
#[derive(Debug, Clone, Copy)]
pub struct NodePlan {
    /// The slots of each replica.
    pub slots: usize,
    pub queue_max: usize,
    pub prefill_tokens_per_s: u32,
    /// The time between two tokens of one response.
    pub step: Duration,
    /// This many tokens travel as one message, to save events.
    pub chunk_tokens: u64,
    /// The size of the prefix cache.
    pub cache_blocks: usize,
}

#[derive(Debug, Clone)]
pub enum Arrivals {
    /// Random arrivals, equally at every edge. The load is in percent of what all nodes together can prefill.
    Poisson { percent: u32, output_tokens_mean: u32 },
    /// A recorded trace. All requests of a conversation go to the same edge.
    Trace(Rc<[Traced]>),
    /// The load of a drill: short prompts at random times, and responses of one length.
    Chats { per_second: u32, output_tokens: u32, through: Entrance },
}

/// Each role is numbered through all regions, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    Edge(usize),
    /// The agent of a node. Its engines end with it.
    Node(usize),
    Voter(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    Up,
    /// Messages and timers wait until it continues.
    Paused,
    /// It finishes its requests, and then exits.
    Draining,
    /// The kernel has closed its connections, and refuses new ones.
    Down,
    /// Its host does not respond at all.
    Powerless,
}

/// One direction between two regions. The default is no fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkState {
    /// Messages wait for the end of the cut.
    pub is_cut: bool,
    /// The connections are lost, which both ends learn when the cut ends.
    pub forgets: bool,
    /// Open and new connections are reset.
    pub resets: bool,
    pub delay: Duration,
    /// TCP turns each loss into a pause.
    pub loss_percent: u8,
}

/// A fault, or its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    Becomes(Process, Life),
    /// The engines of a node are killed, and its agent starts them again.
    EngineDies(usize),
    /// They do nothing until they are killed.
    EngineHangs(usize),
    /// They work at this share of their speed.
    Speed {
        node: usize,
        percent: u8,
    },
    /// They misbehave in a percentage of the requests, but respond to probes as if they were healthy.
    Misbehaves {
        node: usize,
        how: Option<(Misbehaviour, u8)>,
    },
    Link {
        from: usize,
        to: usize,
        state: LinkState,
    },
    /// No probes or load reports reach any edge.
    SignalsStop,
    Drained {
        region: usize,
        is_drained: bool,
    },
    /// New replicas fail to start.
    NoCapacity {
        region: usize,
        is_exhausted: bool,
    },
    Flood(Rc<Flood>),
}

/// Requests beside those of [`Arrivals`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flood {
    pub edges: Vec<usize>,
    pub tenant: usize,
    pub per_second: u32,
    pub output_tokens: u32,
    pub until: Duration,
}

/// Safeguards that can be switched off for comparison.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub retries: bool,
    pub retry_budget: bool,
    pub resume: bool,
    /// Queues broken streams instead of resuming all of them at once.
    pub pace: bool,
    /// Routes by prompt prefix.
    pub affinity: bool,
    /// Reports failed requests to the circuit breakers.
    pub breakers: bool,
    pub limits: bool,
    pub residency: bool,
    /// Routes and queues by the tenant's class.
    pub classes: bool,
    /// A process finishes its requests before it stops.
    pub graceful_stop: bool,
    /// Edges avoid drained regions.
    pub drains: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            retries: true,
            retry_budget: true,
            resume: true,
            pace: true,
            affinity: true,
            breakers: true,
            limits: true,
            residency: true,
            classes: true,
            graceful_stop: true,
            drains: true,
        }
    }
}

impl Default for NodePlan {
    /// Serves ten average requests per second.
    fn default() -> Self {
        Self {
            slots: 48,
            queue_max: 48,
            prefill_tokens_per_s: 10_000,
            step: Duration::from_millis(20),
            chunk_tokens: 10,
            cache_blocks: 2_000,
        }
    }
}

impl RegionPlan {
    /// With one edge. The three usual regions are where clouds have them; others are spread around the world by their
    /// `number`.
    pub fn new(name: RegionName, number: usize, nodes: usize) -> Self {
        let (latitude, longitude) = match name.as_str() {
            "us-east" => (39.0, -77.5),
            "eu-west" => (53.3, -6.3),
            "ap-south" => (19.1, 72.9),
            _ => ((number * 37 % 100) as f64 - 40.0, (number * 137 % 360) as f64 - 180.0),
        };
        Self { name, place: Place { latitude, longitude }, edges: 1, nodes, serves: true, replicas_min: 0 }
    }
}

impl Plan {
    /// Three regions of three nodes each, and a tenant of each class.
    pub fn three_regions(seed: u64, percent: u32) -> Self {
        let tenant = |(priority, weight): (Priority, u32)| Tenant {
            name: priority.to_string(),
            weight,
            priority,
            regions: Vec::new(),
            requests_per_minute: None,
            may_fail: false,
            jwt: false,
            batch_lines: None,
            tool_responses: None,
            searches: None,
        };
        let regions = ["us-east", "eu-west", "ap-south"].into_iter().enumerate();
        Self {
            seed,
            lasts: Duration::from_secs(240),
            regions: regions.map(|(number, region)| RegionPlan::new(name(region), number, 3)).collect(),
            node: NodePlan::default(),
            scaling: None,
            tenants: [(Priority::Standard, 4), (Priority::Interactive, 3), (Priority::Batch, 3)]
                .map(tenant)
                .into(),
            arrivals: Arrivals::Poisson { percent, output_tokens_mean: 100 },
            faults: Vec::new(),
            settings: Settings::default(),
            sample: None,
        }
    }

    /// Responses take half a minute, and nodes have enough slots for them. The loss of a region then breaks hundreds of
    /// streams at once.
    pub fn long_responses(seed: u64, percent: u32) -> Self {
        let mut plan = Self::three_regions(seed, percent);
        (plan.node.slots, plan.node.chunk_tokens) = (600, 25);
        plan.arrivals = Arrivals::Poisson { percent, output_tokens_mean: 1_500 };
        plan
    }

    #[must_use]
    pub fn with(mut self, at_s: u64, faults: impl IntoIterator<Item = Fault>) -> Self {
        self.faults.extend(faults.into_iter().map(|fault| (Duration::from_secs(at_s), fault)));
        self
    }

    /// Prompt tokens per second that all nodes of some regions can prefill.
    pub fn capacity(&self, regions: impl IntoIterator<Item = usize>) -> f64 {
        let nodes: usize = regions.into_iter().map(|region| self.regions[region].nodes).sum();
        nodes as f64 * f64::from(self.node.prefill_tokens_per_s)
    }

    pub fn edges(&self) -> usize {
        self.regions.iter().map(|region| region.edges).sum()
    }

    pub fn voters(&self) -> usize {
        self.regions.len().min(VOTERS_MAX)
    }

    pub fn edges_of(&self, region: usize) -> Range<usize> {
        self.numbers(region, |region| region.edges)
    }

    pub fn nodes_of(&self, region: usize) -> Range<usize> {
        self.numbers(region, |region| region.nodes)
    }

    fn numbers(&self, region: usize, count: fn(&RegionPlan) -> usize) -> Range<usize> {
        let first = self.regions[..region].iter().map(count).sum();
        first..first + count(&self.regions[region])
    }
}

const VOTERS_MAX: usize = 5;
