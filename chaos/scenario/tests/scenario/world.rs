//! An invented run in which all goes well, for tests to spoil.

use scenario::observation::{Applied, Billed, End, Lookups, Outcome, Request, Tokens};
use scenario::report::{Check, Run, Stage};
use scenario::target::{Inventory, Process, Role};
use scenario::{Drill, Observation, Report};
use std::time::Duration;
use types::RegionName;

pub struct World {
    pub drill: Drill,
    pub seen: Observation,
}

impl World {
    /// One request in each of 30 seconds at the edge of us-east, with 10 tokens in 900 ms. The faults last from second
    /// 10 to 15.
    pub fn new(faults: &[&str]) -> Self {
        let faults = Vec::from_iter(faults.iter().map(|it| format!("{it}, at='10s', for='5s'")));
        let rest = "tenant=[{name='a', requests_per_minute=60, regions=['us-east']}]
            objectives={failover='1s', pause='1s', unserved='3s', recovery='5s'}";
        let drill = Drill::parse(&file(&Vec::from_iter(faults.iter().map(String::as_str)), rest)).unwrap();
        let request = |second: u64| Request {
            tenant: 0,
            edge: Some(region("us-east")),
            sent: ms(second * 1_000),
            first_token: Some(ms(second * 1_000 + 100)),
            ended: ms(second * 1_000 + 900),
            pause: ms(80),
            pause_ended: ms(second * 1_000 + 500),
            end: End::Served,
            differs: false,
            id: Some(second.to_string()),
            prompt_tokens: 5,
            tokens: Tokens::exactly(10),
        };
        let applied = drill.steps.iter().map(|step| Applied {
            fault: step.fault.clone(),
            victims: inventory().resolve(&step.targets).unwrap(),
            began: step.at.0,
            ended: step.end(),
            outcome: Outcome { bite: Some("it bit".to_owned()), ..Outcome::default() },
        });
        let billed =
            Billed { requests: 30, prompt_tokens: 150, tokens: 300, regions: vec![region("us-east")] };
        let seen = Observation {
            requests: (0..30).map(request).collect(),
            batches: Vec::new(),
            faults: applied.collect(),
            comparison: Ok(()),
            ledger: Ok(vec![billed]),
            lookups: Ok(Lookups { answered: 30, empty: 0, lost: 0 }),
            leaks: Ok(Vec::new()),
            healthy_at: Some(ms(16_000)),
            work: Vec::new(),
            resumed: Some(0),
            more_checks: vec![Check::new(scenario::checks::HISTORY, true, String::new())],
            timed_checks: Vec::new(),
            cpu: Vec::new(),
            aborted: None,
        };
        Self { drill, seen }
    }

    pub fn billed(&mut self) -> &mut Billed {
        &mut self.seen.ledger.as_mut().unwrap()[0]
    }

    pub fn report(&self) -> Report {
        Run { name: "test", drill: &self.drill, stage: Stage::Simulation, seed: 1 }.judge(&self.seen)
    }
}

/// A drill with faults that are the insides of inline tables.
pub fn file(faults: &[&str], rest: &str) -> String {
    let faults = String::from_iter(faults.iter().map(|it| format!("{{{it}}},")));
    format!("title='t'\npromise='one-record'\nhypothesis='h'\nfault=[{faults}]\n{rest}")
}

pub fn inventory() -> Inventory {
    let processes = [
        (Role::Edge, "us-east", "a"),
        (Role::Engine, "us-east", "b"),
        (Role::Edge, "eu-west", "c"),
        (Role::RegionAgent, "ap-south", "d"),
    ];
    let process = |(role, name, host): (_, _, &str)| Process {
        role,
        region: region(name),
        host: host.parse().unwrap(),
    };
    Inventory {
        processes: processes.map(process).into(),
        leader: Some(region("eu-west")),
        any: region("ap-south"),
    }
}

pub fn region(name: &str) -> RegionName {
    name.parse().unwrap()
}

pub fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
