//! A small cluster for the other tests to change.

use state::{Command, Stamped, State, WriteReply, Written};
use types::UnixMs;
use types::intent::{
    Agent, Change, ClientId, Deployment, Drain, Expect, Fault, Incarnation, Key, Model, Node, NodeKind,
    OpenAiServer, Operation, Placement, Policy, Rare, Region, Resource, ResourceId, Revision, Tenant,
    Version, Write, Zone,
};
use types::{KeyHash, KeyId};

/// Counts log indexes and sequence numbers, as a leader and a client do.
pub struct World {
    pub state: State,
    pub index: u64,
}

impl World {
    /// Two regions with a node each, a model that runs in both, and a tenant with a key.
    pub fn new() -> Self {
        let mut world = Self { state: State::default(), index: 0 };
        let found = Command::Found { cluster: "c1".to_owned(), incarnation: Incarnation(7) };
        assert_eq!(world.apply(found).0.faults, []);
        let mut all = Vec::new();
        for region_name in ["us-east", "eu-west"] {
            all.extend([region(region_name), zone(region_name), node(region_name)]);
        }
        all.extend([policy("gold", Some(&["eu-west"])), tenant("acme"), key(1, "acme")]);
        all.extend([model("house"), version(1, "house"), deployment("house", 1)]);
        world.put(all).unwrap();
        world
    }

    pub fn apply(&mut self, command: Command) -> (WriteReply, Option<Written>) {
        self.index += 1;
        // The clocks of voters differ, so the time may go back.
        self.state.apply(self.index, &Stamped { at: UnixMs(1_000_000 - self.index), command })
    }

    pub fn write(&mut self, changes: Vec<Change>) -> Result<Revision, Vec<Fault>> {
        let sequence = self.index;
        let write = Write { client: ClientId([1; 16]), sequence, changes, expects_shrink: false, act: None };
        match self.apply(Command::Write(write)) {
            (_, Some(written)) => Ok(written.revision),
            (reply, None) => Err(reply.faults),
        }
    }

    pub fn put(&mut self, resources: Vec<Resource>) -> Result<Revision, Vec<Fault>> {
        self.write(resources.into_iter().map(|resource| put(Expect::Anything, resource)).collect())
    }

    pub fn delete(&mut self, id: &str) -> Result<Revision, Vec<Fault>> {
        self.write(vec![delete(Expect::Anything, id)])
    }
}

pub fn put(expect: Expect, resource: Resource) -> Change {
    Change { expect, operation: Operation::Put(resource) }
}

pub fn delete(expect: Expect, id: &str) -> Change {
    Change { expect, operation: Operation::Delete(self::id(id)) }
}

pub fn id(text: &str) -> ResourceId {
    text.parse().unwrap()
}

pub fn region(name: &str) -> Resource {
    Resource::Region(Region {
        name: name.parse().unwrap(),
        latitude_e6: 1,
        longitude_e6: -1,
        guards: Default::default(),
        store: None,
        grace_seconds: None,
    })
}

pub fn zone(region: &str) -> Resource {
    Resource::Zone(Zone { region: region.parse().unwrap(), name: "a".parse().unwrap() })
}

pub fn node(region: &str) -> Resource {
    Resource::Node(Box::new(Node {
        key: format!("{region}/n1").parse().unwrap(),
        zone: "a".parse().unwrap(),
        kind: NodeKind::Agent(Agent::at(
            "127.0.1.1:7443".parse().unwrap(),
            format!("n1.region-agent.{region}.rhumb.internal"),
        )),
    }))
}

pub fn server(region: &str, models: &[&str]) -> OpenAiServer {
    OpenAiServer {
        slots: 64,
        ..OpenAiServer::new(
            format!("http://vllm.{region}:8000/v1").parse().unwrap(),
            models.iter().map(|model| model.parse().unwrap()).collect(),
        )
    }
}

pub fn openai_node(region: &str, server: OpenAiServer) -> Resource {
    Resource::Node(Box::new(Node {
        key: format!("{region}/vllm").parse().unwrap(),
        zone: "a".parse().unwrap(),
        kind: NodeKind::OpenAi(server),
    }))
}

pub fn policy(name: &str, regions: Option<&[&str]>) -> Resource {
    let regions = regions.map(|regions| regions.iter().map(|region| region.parse().unwrap()).collect());
    Resource::Policy(Policy { regions: regions.into(), ..Policy::named(name.parse().unwrap()) })
}

pub fn tenant(name: &str) -> Resource {
    Resource::Tenant(Tenant::named(name.parse().unwrap()))
}

pub fn key(number: u8, tenant: &str) -> Resource {
    Resource::Key(Key {
        id: KeyId::from_random([number; 10]),
        tenant: tenant.parse().unwrap(),
        hash: KeyHash::from_bytes([number; 32]),
        name: Rare::default(),
        expires_unix_ms: None.into(),
        extras: Rare::default(),
        suspended: false,
        models: Rare::default(),
        limits: Rare::default(),
    })
}

pub fn model(name: &str) -> Resource {
    Resource::Model(Model::named(name.parse().unwrap()).into())
}

pub fn version(number: u8, model: &str) -> Resource {
    Resource::Version(Box::new(Version::new(
        types::ModelVersion::from_digest([number; 32]),
        model.parse().unwrap(),
        "file:///models/house".to_owned(),
    )))
}

pub fn deployment(model: &str, version: u8) -> Resource {
    let placement = |region: &str| Placement::per_node(region.parse().unwrap(), 2);
    Resource::Deployment(Box::new(Deployment::new(
        model.parse().unwrap(),
        types::ModelVersion::from_digest([version; 32]),
        vec![placement("us-east"), placement("eu-west")],
    )))
}

pub fn drain(scope: &str, until: Option<u64>) -> Resource {
    Resource::Drain(Drain {
        scope: scope.parse().unwrap(),
        reason: "maintenance".to_owned(),
        until_unix_ms: until.map(UnixMs),
        pod: false,
    })
}
