//! The kinds of findings that voters have. `packaging/monitoring/generate` makes the alerts and a page of the manual from
//! this table, and fails if an alert has no finding.

use crate::entity::EntityKind::{
    self, Edges, Guard, Issuer, Job, Model, Node, Region, Search, Store, Tenant, Tool,
};

/// A row has the text of a kind, what its subject names, and its alerts. Every kind without an alert of its own has
/// `RhumbFault` and `RhumbWarning`.
macro_rules! kinds {
    ($(#[doc = $meaning:literal] $variant:ident: $text:literal, $entity:expr, [$($alert:ident),*];)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FindingKind {
            $(#[doc = $meaning] $variant,)+
        }

        types::text_enum! { FindingKind { $($variant: $text,)+ } }

        impl FindingKind {
            /// What the subject of such a finding names, up to its first space.
            pub fn entity(self) -> Option<EntityKind> {
                match self {
                    $(Self::$variant => $entity,)+
                }
            }
        }
    };
}

kinds! {
    /// A model gets only errors for 3 s: at least 5 by the operator's fault, or 10 of any kind.
    ModelOutage: "model-outage", Some(Model), [Outage];
    /// The same for a tenant. It is a warning if only the tenant can end the cause.
    TenantOutage: "tenant-outage", Some(Tenant), [Outage];
    /// More than 0.1 % of a model's requests in 30 s fail by the operator's fault.
    ModelErrors: "model-errors", Some(Model), [RequestsFail, ErrorBudgetBurns, StreamsBreak];
    /// The same for requests that fail before their model is known.
    EdgeErrors: "edge-errors", Some(Edges), [RequestsFail, ErrorBudgetBurns];
    /// More than 5 % of first tokens come after `slow_first_token_ms`.
    SlowModel: "slow-model", Some(Model), [FirstTokensSlow, LatencyBudgetBurns];
    /// More than 20 % of a tenant's requests are over a limit.
    LimitedTenant: "limited-tenant", Some(Tenant), [];
    /// More than 1 % of a region's attempts fail, even if clients notice nothing.
    Attempts: "attempts", Some(Region), [];
    /// A guard gets no verdict for more than 1 % of its calls, whether those texts pass or not. It is a warning if its model only misses the canary.
    GuardFails: "guard-fails", Some(Guard), [GuardFails];
    /// A guard blocks more than 90 % of the prompts or responses. It is a fault if that began with a change.
    GuardBlocks: "guard-blocks", Some(Guard), [ClientsLockedOut];
    /// Nearly all tokens of a tenant have unexpected claims. It is a fault if that began with a change.
    TokensRejected: "tokens-rejected", Some(Issuer), [ClientsLockedOut];
    /// Most tokens are of subjects that were let in before, and that match no rule now.
    TokensUnmatched: "tokens-unmatched", Some(Issuer), [];
    /// Edges cannot fetch the public keys of an issuer. It is a fault if they have none.
    IssuerKeys: "issuer-keys", Some(Issuer), [IssuerUnreachable, ClientsLockedOut];
    /// More than 5 % of the calls to a store fail. It is a fault if requests or batches need it.
    StoreFails: "store-fails", Some(Store), [StoreFails];
    /// A tool gives no response to more than 5 % of its calls. It is a warning if it only answers more than 90 % with errors.
    ToolFails: "tool-fails", Some(Tool), [];
    /// More than 5 % of the searches in a region's vector stores fail: for want of a replica, by a damaged object, or after a change of the embedder.
    SearchFails: "search-fails", Some(Search), [];
    /// Fallbacks serve more than half of the requests that may take them.
    Fallback: "fallback", Some(Model), [DependencyBypassed];
    /// More than half of the prompts that a prefill server should compute are not handed over.
    Prefill: "prefill", Some(Model), [DependencyBypassed];
    /// More than half of an adapter's requests find that it cannot be loaded, or wait 5 s for it.
    Adapter: "adapter", Some(Model), [];
    /// An adapter, a tenant's use of a model or a version is suspended, because engines crash with it.
    Suspended: "suspended", Some(Model), [];
    /// Older edges do not report the health of guards, issuers, stores and fallbacks.
    HealthUnknown: "health-unknown", None, [];
    /// 90 % of a budget is spent, or it runs out within three days at the pace of the last day.
    Budget: "budget", Some(Tenant), [BudgetRunsOut];
    /// Within the last day, a tenant or key with a budget has used a model without a price.
    Unpriced: "unpriced", Some(Model), [BudgetLimitsNothing];
    /// The use of a key is five times its own peak.
    SuspiciousKey: "suspicious-key", Some(Tenant), [SuspiciousKey];
    /// Expired or erased data may stay in a store.
    Store: "store", Some(Store), [];
    /// Stores have data of a tenant that no longer exists.
    UnknownOwner: "unknown-owner", None, [];
    /// An erasure has not ended after 15 minutes.
    LateErasure: "late-erasure", None, [];
    /// An older edge erases files without a grace period.
    OlderSweeper: "older-sweeper", None, [];
    /// A batch or background response cannot be read from its store.
    DamagedJob: "damaged-job", None, [];
    /// A job on idle GPUs has failed within the last day, cannot store its checkpoints, or never reaches one.
    GpuJob: "gpu-job", Some(Job), [];
    /// All regions are down or drained.
    Regions: "regions", None, [];
    /// All nodes of a region are down or hung.
    Region: "region", Some(Region), [];
    /// A server does not serve.
    Server: "server", Some(Node), [];
    /// An agent does not report.
    Agent: "agent", Some(Node), [ProcessDown];
    /// Edges do not reach an agent that runs.
    Unreachable: "unreachable", Some(Node), [EdgeHasNoNodes];
    /// Some replicas on a node are not ready.
    Replicas: "replicas", Some(Node), [EnginesCrash];
    /// A GPU is faulty.
    Gpu: "gpu", Some(Node), [GpuFaulty];
    /// A prefill or decode server lacks its partner.
    Role: "role", Some(Node), [];
    /// Edges change requests, because a server rejects them.
    Lessons: "lessons", Some(Node), [];
    /// A server has a version that gets no requests.
    UnusedServer: "unused-server", Some(Node), [];
    /// A region or node is drained.
    Drain: "drain", None, [];
    /// The planner cannot get the replicas that it wants.
    Plan: "plan", Some(Model), [EnginesCrash];
    /// Even an idle replica misses a latency target, or prompts are too long for it. No replica is added for that.
    Target: "target", Some(Model), [];
    /// A tenant's reserved capacity is not there, or would not be after the loss of a region.
    Reservation: "reservation", Some(Model), [];
    /// A model would not survive the loss of a region.
    Headroom: "headroom", Some(Model), [NoHeadroom];
    /// An agent cannot fetch the files of a version.
    Files: "files", Some(Model), [];
    /// A rollout is paused, or was rolled back within the last day.
    Rollout: "rollout", Some(Model), [];
    /// Rollouts and scale-down are frozen.
    Freeze: "freeze", None, [];
    /// The control plane has no leader.
    Leader: "leader", None, [NoLeader];
    /// The usage ledger has no leader.
    UsageLeader: "usage-leader", None, [NoUsageLeader];
    /// A voter is missing.
    Voter: "voter", None, [VoterMissing];
    /// A voter lacks more than 10,000 entries of a log.
    VoterBehind: "voter-behind", None, [VoterBehind];
    /// A member has yet to replace a voter.
    Replacement: "replacement", None, [];
    /// There are fewer than three voters.
    FewVoters: "few-voters", None, [];
    /// The cluster version can be raised.
    ClusterVersion: "cluster-version", None, [];
    /// A job of the leader, such as the backup, has failed.
    Job: "job", None, [BackupOld];
    /// A change waits for a second operator.
    Approval: "approval", None, [];
    /// No edge of a region reports.
    Edges: "edges", Some(Edges), [EdgeDown];
    /// Processes of a host do not run, or reach no voter.
    Host: "host", Some(Node), [EdgeDown, ProcessDown, CutOffFromVoters];
    /// A host runs more than once.
    HostCopy: "host-copy", Some(Node), [];
    /// Hosts of an autoscaled group are silent.
    Group: "group", None, [];
    /// A process is not ready.
    NotReady: "not-ready", None, [];
    /// A process misses changes.
    Stalled: "stalled", None, [CutOffFromVoters];
    /// A process reports a problem, such as a full usage log, lost usage or a panic.
    Process: "process", None, [UsageLogFull, UsageLost, Panics];
    /// A disk has less than 1 GiB left.
    Disk: "disk", Some(Node), [];
    /// A clock is more than 60 s from that of a voter.
    Clock: "clock", Some(Node), [];
    /// Hosts run different releases.
    Releases: "releases", None, [];
    /// The certificate of a process is not renewed.
    Certificate: "certificate", None, [CertificateExpires, CertificateExpiresToday];
    /// A certificate for clients expires soon.
    PublicCertificate: "public-certificate", None, [PublicCertificateExpires, CertificateExpiresToday];
    /// A certificate for a domain cannot be ordered.
    Order: "order", None, [];
    /// The CA expires within 90 days.
    Ca: "ca", None, [CaExpires];
    /// A rotation of the CA is not finished.
    CaRotation: "ca-rotation", None, [];
    /// A name has no address, or leads to different ports.
    Domain: "domain", None, [];
    /// Edges of two regions have the same public address.
    Address: "address", None, [];
    /// No name server runs.
    NameServers: "name-servers", None, [ProcessDown];
    /// There is only one name server.
    FewNameServers: "few-name-servers", None, [];
}
