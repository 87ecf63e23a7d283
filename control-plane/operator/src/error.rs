//! How calls fail. An API can map each variant of [`Error`] to one status, and the command line adds what to do next.

use crate::moment;
use client::OperatorError;
use client::operator::members::IssueError;
use tonic::Code;
use types::intent::{Adapter, Fault, Freeze, Kind, ResourceId, RolloutState};
use types::{
    BadName, ModelName, ModelVersion, NodeKey, PolicyName, RegionName, ServedName, TenantName, UnixMs,
};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The write breaks rules or preconditions; the reason of each fault says which. Nothing was changed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Rejected(Vec<Fault>),
    #[error("{0}: not found")]
    NotFound(ResourceId),
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The same call succeeds after the approval.
    #[error("request {id} needs the approval of a second operator")]
    AwaitsApproval { id: String },
    #[error("{cause}")]
    Unavailable {
        cause: String,
        /// What may have changed anyway: a voter can die after a change and before it responds.
        uncertain: Option<Changed>,
    },
    #[error("{0}")]
    PermissionDenied(String),
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The cluster version, or the release of a process, is too old for the call.
    #[error("{0}")]
    NeedsUpgrade(String),
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// What a call changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    Resources,
    Members,
    Access,
}

/// Something other than a resource was not found.
#[derive(Debug, thiserror::Error)]
pub enum Unknown {
    #[error("{}: not found", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Resources(Vec<ResourceId>),
    #[error("tenant/{tenant}: not found, and it has no usage from {from} to {to}")]
    Usage { tenant: TenantName, from: String, to: String },
    #[error("model/{model}: has no version {version}")]
    Version { model: ModelName, version: ModelVersion },
    #[error("model/{model}: has no version {text:?}; it has {}", if known.is_empty() { "none".to_owned() } else { known.join(", ") })]
    VersionName { model: ModelName, text: String, known: Vec<String> },
    #[error("{0} is no member of the control plane")]
    Member(NodeKey),
    #[error("the cluster has no host {0}")]
    Host(NodeKey),
    #[error("no host {0} has joined")]
    Joined(NodeKey),
    #[error("the cluster has no domain")]
    Domain,
    #[error("no such edge reaches a voter")]
    Edge,
    /// A model, tenant or request, in the words of the edges.
    #[error("{0}")]
    AtEdges(String),
    #[error("no request {0} waits for approval")]
    Request(String),
    #[error("no join token has the id {0}")]
    JoinToken(String),
}

/// The input is wrong or incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// In the words of a voter.
    #[error("{0}")]
    Request(String),
    #[error("the deployment has no prefill replicas yet; give their maximum")]
    NoPrefillMaximum,
    #[error(transparent)]
    Adapter(#[from] UnusableAdapter),
    #[error("{:?} must be a kind or KIND/NAME; the kinds are {}", .0, Kind::ALL.map(Kind::as_str).join(", "))]
    Selection(String),
    #[error("{0:?} is not a request ID; a request ID looks like chatcmpl-0123456789abcdef0123456789abcdef")]
    RequestId(String),
    #[error("the start {from} must be before the end {to}")]
    EmptyPeriod { from: String, to: String },
    /// No version is named, and the model has none or several.
    #[error("model/{model}: {}", match versions.len() {
        0 => "has no version yet".to_owned(),
        count => format!("has {count} versions and none is deployed"),
    })]
    Version { model: ModelName, versions: Vec<ModelVersion> },
    #[error("deployment/{0}: is new, so it must say where it runs")]
    NoPlacements(ModelName),
    #[error("deployment/{0}: does not say how many replicas it may have")]
    NoMaximum(ModelName),
    #[error("deployment/{model}: does not run in {region}, so it has no price there")]
    NotPlaced { model: ModelName, region: RegionName },
    #[error("the server has {listed}, not {model:?}")]
    NotListed { model: ServedName, listed: String },
    /// No models are named, and the server lists none or too many.
    #[error("the server lists {0} models")]
    ModelsToOffer(usize),
    #[error(transparent)]
    ModelName(#[from] BadName),
    #[error(transparent)]
    VersionName(BadName),
    #[error("the server has {0} models, and a version belongs to one")]
    ModelOfVersion(usize),
    #[error("the cluster has several domains, so name one: {}", .0.join(", "))]
    WhichDomain(Vec<String>),
    #[error(transparent)]
    Certificate(identity::named::BadCertificate),
    #[error("the server's region is not known")]
    NoRegion,
    #[error("region {0} does not exist, or has no zone")]
    NoZone(RegionName),
    #[error("node/{0} is a region agent, not a server")]
    NotAServer(NodeKey),
    #[error("node/{node} {}", match named {
        Some(model) => format!("does not serve {model}"),
        None => format!("serves {} models", models.len()),
    })]
    ModelToTest { node: NodeKey, named: Option<ModelName>, models: Vec<ModelName> },
}

/// Why files cannot be added as an adapter, or a model cannot be treated as one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnusableAdapter {
    #[error(
        "its weights are a pickle, which can run code when it is loaded; save them as {}",
        Adapter::WEIGHTS
    )]
    Pickle,
    #[error("it has no {0}; name the directory in which PEFT has saved the adapter")]
    Lacks(&'static str),
    #[error("its {file} is not that of a LoRA adapter: {0}", file = Adapter::CONFIG)]
    Config(String),
    #[error(
        "it was trained on {trained}, but {base} runs {running}; if these are the same weights, add --trust-base"
    )]
    OtherBase { trained: String, base: ModelName, running: String },
    #[error("the tenant already has these files, as {0}")]
    Twice(ModelName),
    #[error("{0} is longer than the 128 characters that a model's name may have; choose a shorter name")]
    LongName(String),
    #[error(
        "no region of tenant/{0} has a store for it; set one with `rhumb region set --store`, or add it from a bucket"
    )]
    NoStore(TenantName),
    #[error("model/{0} is not an adapter")]
    NoAdapter(ModelName),
    #[error(
        "{name} is an adapter, which only tenant/{owner} can have; add its files again for another tenant"
    )]
    Shared { name: ModelName, owner: TenantName },
}

/// The state of the cluster does not allow the call.
#[derive(Debug, thiserror::Error)]
pub enum Conflict {
    /// In the words of a voter.
    #[error("{0}")]
    State(String),
    #[error("policy/{policy}: exists already, but tenant/{tenant} does not use it")]
    PolicyOfOthers { policy: PolicyName, tenant: TenantName },
    #[error("policy/{policy}: is used by {users} tenants, not only by tenant/{tenant}")]
    SharedPolicy { policy: PolicyName, tenant: TenantName, users: usize },
    /// A document would undo newer changes or removals; one sentence for each.
    #[error("{}", [&changed[..], &removed[..]].concat().join("; "))]
    Outdated { changed: Vec<String>, removed: Vec<String> },
    #[error("deployment/{0}: is not scaled; it has the same number of replicas on each node")]
    NotScaled(ModelName),
    #[error("model/{model}: is still served")]
    StillServed { model: ModelName, is_deployed: bool, servers: Vec<types::NodeKey> },
    #[error("rollout/{model}: the rollout to {to} is in progress")]
    InRollout { model: ModelName, to: String },
    #[error(
        "model/{0}: another version was deployed after its latest rollout; name the one to go back to with `rhumb rollout start`"
    )]
    DeployedSince(ModelName),
    #[error("rollout/{model}: has ended as {state}")]
    RolloutEnded { model: ModelName, state: RolloutState },
    #[error("model/{model}: {}", region.as_ref().map_or("runs nowhere".to_owned(), |it| format!("does not run in {it}")))]
    NotRunning { model: ModelName, region: Option<RegionName> },
    #[error("rollouts are frozen until {}{}{}", moment::shown(.0.until_unix_ms), if .0.reason.is_empty() { "" } else { ": " }, .0.reason)]
    Frozen(Freeze),
    #[error("deployment/{0}: its scaling is paused, so the new version would get no replica")]
    ScalingPaused(ModelName),
    #[error("node/{node}: states a version of another model, so it cannot state one of {model} too")]
    StatesOther { node: NodeKey, model: ModelName },
    #[error("the key cannot be removed yet: {0}")]
    KeyInUse(KeyInUse),
    #[error("certificate/{0}: is ordered by ACME, which would replace this one")]
    Ordered(types::DomainName),
    #[error("certificate/{certificate}: is valid for {lost}, and the one that would replace it is not")]
    LosesName { certificate: types::DomainName, lost: String },
    #[error("domain/{0}: is published to another provider, so a DS record for Rhumb's key would break it")]
    Published(types::DomainName),
    #[error("another node in {0} has this name")]
    NodeName(RegionName),
    #[error("{0} does not run from the units of Rhumb's package")]
    NotPackaged(NodeKey),
    #[error("a voter is missing or behind, so the one on {0} must not restart")]
    VoterBehind(NodeKey),
    #[error("nothing runs on {0} any more; run this again")]
    NothingRuns(NodeKey),
}

/// Why a DNSSEC key must stay.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyInUse {
    #[error("the parent zone cannot be asked for its DS record")]
    Unknown,
    #[error("the parent zone still has the DS record {0}")]
    AtParent(String),
    #[error("resolvers may need the old key until {}", moment::shown(*.0))]
    Cached(UnixMs),
}

/// Neither the input nor the state of the cluster is at fault.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the control plane sent an invalid reply")]
    BadReply(#[source] proto::BadMessage),
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Issue(Box<identity::RenewalError>),
    #[error("{host}: {why}")]
    Upgrade { host: NodeKey, why: String },
    #[error("{0}")]
    Other(String),
}

impl From<OperatorError> for Error {
    fn from(error: OperatorError) -> Self {
        if let Some(id) = error.awaited_approval() {
            return Self::AwaitsApproval { id: id.to_owned() };
        }
        match error {
            OperatorError::Refused(faults) => Self::Rejected(faults),
            OperatorError::NoVoter(ref status) => Self::unavailable(format!("{error}: {}", status.message())),
            OperatorError::BadResponse(bad) => Failure::BadReply(bad).into(),
            OperatorError::Denied(status) => {
                let text = status.message().to_owned();
                match status.code() {
                    Code::PermissionDenied | Code::Unauthenticated => Self::PermissionDenied(text),
                    Code::InvalidArgument | Code::OutOfRange => Invalid::Request(text).into(),
                    Code::Unimplemented => Self::NeedsUpgrade(text),
                    // Released voters have no code of their own for this.
                    Code::FailedPrecondition if text.contains("raise-version") => Self::NeedsUpgrade(text),
                    Code::FailedPrecondition => Conflict::State(text).into(),
                    Code::Unavailable | Code::DeadlineExceeded => Self::unavailable(text),
                    _ => Failure::Other(text).into(),
                }
            }
        }
    }
}

impl From<IssueError> for Error {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::Operator(error) => error.into(),
            IssueError::Request(error) => Failure::Issue(error.into()).into(),
        }
    }
}

impl From<UnusableAdapter> for Error {
    fn from(unusable: UnusableAdapter) -> Self {
        Invalid::from(unusable).into()
    }
}

impl Error {
    pub(crate) fn unavailable(cause: impl Into<String>) -> Self {
        Self::Unavailable { cause: cause.into(), uncertain: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;
    use types::ClusterVersion;

    #[test]
    fn failed_preconditions_are_told_apart() {
        let error = |status| Error::from(OperatorError::Denied(status));
        let too_old = ClusterVersion::FIRST.require(ClusterVersion::NEWEST).unwrap_err().to_string();
        assert!(matches!(error(Status::failed_precondition(too_old)), Error::NeedsUpgrade(_)));
        let mut status = Status::failed_precondition("no");
        assert!(matches!(error(status.clone()), Error::Conflict(_)));
        status.metadata_mut().insert(proto::APPROVAL, "1f".parse().unwrap());
        assert!(matches!(error(status), Error::AwaitsApproval { id } if id == "1f"));
    }
}
