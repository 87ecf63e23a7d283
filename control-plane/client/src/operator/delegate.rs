//! Calls that a voter makes for a program with an API token, or for a person in its console. They take the same way as
//! those of `rhumb`, so the same checks, approvals and audit log apply.

use super::Operator;
use crate::addresses::VoterAddress;
use parking_lot::Mutex;
use std::sync::Arc;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status, transport};
use types::NodeName;
use types::access::api_token::BadBearer;
use types::access::{Act, Action, Bearer, Holder, Idempotency, Level};

pub(crate) type Channel = InterceptedService<transport::Channel, Authorization>;

pub struct Delegation {
    pub principal: Principal,
    /// Goes with each write.
    pub idempotency: Option<Idempotency>,
    pub connections: Connections,
}

/// Who a voter calls for. It travels in the header `authorization`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    Token(Bearer),
    /// The voter has checked this person's session, and others believe it, as they do its log entries.
    Person(NodeName, Level),
}

/// Connections to voters that outlive one request. Cheap to clone.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<Vec<(VoterAddress, transport::Channel)>>>);

#[derive(Clone)]
pub(crate) struct Authorization(Option<AsciiMetadataValue>);

impl Operator {
    #[must_use]
    pub fn delegated(self, delegation: Delegation) -> Self {
        Self { delegation: Some(delegation), ..self }
    }

    pub(super) fn channel(&self, voter: &VoterAddress) -> Channel {
        let Some(Delegation { principal, connections, .. }) = &self.delegation else {
            return Channel::new(self.dialer.channel(voter), Authorization(None));
        };
        let mut open = connections.0.lock();
        let channel = match open.iter().position(|(to, _)| to == voter) {
            Some(at) => open.remove(at).1,
            None => self.dialer.channel(voter),
        };
        open.truncate(CONNECTIONS_MAX - 1);
        open.insert(0, (voter.clone(), channel.clone()));
        Channel::new(channel, Authorization(principal.header().parse().ok()))
    }
}

impl Principal {
    pub fn from_header(header: &str) -> Result<Self, BadBearer> {
        match Vec::from_iter(header.split(' '))[..] {
            ["Bearer", token] => token.parse().map(Self::Token),
            ["Person", name, level] => {
                Ok(Self::Person(name.parse().map_err(|_| BadBearer)?, level.parse().map_err(|_| BadBearer)?))
            }
            _ => Err(BadBearer),
        }
    }

    /// As an operator.
    pub fn name(&self) -> &NodeName {
        match self {
            Self::Token(bearer) => bearer.name.operator(),
            Self::Person(name, _) => name,
        }
    }

    fn header(&self) -> String {
        match self {
            Self::Token(bearer) => format!("Bearer {}", bearer.reveal()),
            Self::Person(name, level) => format!("Person {name} {level}"),
        }
    }
}

impl Delegation {
    pub(super) fn act(&self) -> Option<Act> {
        let by = Holder::Operator(self.principal.name().clone());
        Some(Act { by, action: Some(Action::Once(self.idempotency?)) })
    }
}

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// More than there are voters. Those that were removed are the least recently used.
const CONNECTIONS_MAX: usize = 16;
