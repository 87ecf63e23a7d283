//! The version of a cluster, which decides what its voters may write to their logs.

use std::fmt;

/// All voters of a cluster use the same version, also while they run different releases. New commands, rules and file
/// formats take effect with a new version, which an operator raises once every voter supports it. Until then, each
/// voter can go back to the release before.
///
/// | Version | Since | What it adds |
/// |---|---|---|
/// | 1 | 9206a04 | |
/// | 2 | 07dd50e | checksums of the state; removals are remembered; members can change; restores are confirmed |
/// | 3 | 699b696 | `served_as` and `key` of nodes; `aliases`, `engine_priority` and `prompt_cache` of policies |
/// | 4 | ee5804a | servers under an agent; `keep_responses_seconds` of policies; more names for tenants and policies; prices with six decimal places |
/// | 5 | 6778a75 | invitations, levels of operators, approvals, revoked certificates, changes of the authority, the audit log |
/// | 6 | 0c4cdc7 | `dialect` and `quirks` of servers; API tokens, and receipts of their creates |
/// | 7 | 0fe9383 | deployments of any engine, with `needs` and `scaling`; pools |
/// | 8 | 48f7a08 | names, files and engines of versions; rollouts, splits and freezes; fallback models |
/// | 9 | 9dbe3eb | public addresses of hosts, agents that dial out, hosts that move or expire, reusable tokens, endorsements of CAs |
/// | 10 | 49cf4e8 | domains with their frontends, DNSSEC keys and certificates; the role `dns` |
/// | 11 | db84f22 | evaluations and `mix_vectors` of rollouts |
/// | 12 | 9b860da | `engine_fields` of policies |
/// | 13 | fae3508 | `models`, `private_models`, `suspended` and `share_usage` of tenants; private models; names and creators of keys; API tokens end with their tenants; sign-outs; tenants and fields in the audit log |
/// | 14 | 3604740 | a policy for each of a million tenants; 20,000 revoked certificates |
/// | 15 | 0149947 | the scalers `gcp` and `azure`; drains of pods |
/// | 16 | a8f4246 | guards, and `guards` of tenants and regions |
/// | 17 | 610a8c6 | `networks` and `suspended` of keys; `suspend_suspicious_keys` of policies |
/// | 18 | ee67ad3 | issuers; `cache_seconds` of policies; `cache_generation` of tenants |
/// | 19 | 8e7b6ee | `store` of regions; `keep_files_seconds` and `scale_for_batches` of policies; `cancelled_batches` of tenants; `batch_price_percent` of models |
/// | 20 | 89205be | the mode of usage and its saved tokens, in the ledger |
/// | 21 | e7cc94a | `role` of servers; `prefill` of deployments; `adapter` of versions |
/// | 22 | 266b735 | removals of guards, issuers, private models and guarded regions are remembered |
/// | 23 | d508250 | `subjects_share` of policies; `suspended_subjects` of tenants; `audience_claim` and `ca` of issuers |
/// | 24 | 8c21cec | erasures, adoptions and former stores; `grace_seconds` of regions |
/// | 25 | 83c134d | named rules, masks and canaries of guards; kinds of unreadable input |
/// | 26 | c0f24b9 | the `source` of an adapter may change |
/// | 27 | cda8e2c | `live_tool_calls` of policies; stored responses count their thoughts |
/// | 28 | a1b4356 | `aliases` of models; their `default_max_tokens` and `largest_max_tokens`; `extra_budget` of limits; `rotation` of keys, whose `hash` may then change; `restarts` of engines; usage by user |
/// | 29 | 0adbbec | `settings` of versions |
/// | 30 | 6e89175 | kinds of `hardware`, shares of GPUs, `priority`, and replicas that take another's GPUs |
/// | 31 | 6b2b8bd | `schedule`, `targets` and `reservations` of deployments; `service_tiers` of policies; `provider_prices` of models; costs in the ledger |
/// | 32 | c995b62 | tools, and `tools` of tenants |
/// | 33 | f9427a9 | `embedder` and `reranker` of policies; `query_prefix` and `document_prefix` of models; tools that serve `file_search` or `convert` |
/// | 34 | 26f83dc | `transcripts` of policies; erasures of transcripts; evaluations on exports; the scope `transcripts` of API tokens |
/// | 35 | 8c8bb6e | jobs on idle GPUs, and their erasures |
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("needs cluster version {0}; upgrade all hosts, then run `rhumb cluster raise-version`")]
pub struct NeedsVersion(ClusterVersion);

impl ClusterVersion {
    pub const FIRST: Self = Self(1);
    /// From this version on, the state remembers which keys, tenants and policies were removed.
    pub const REMEMBERS_REMOVALS: Self = Self(2);
    /// From this version on, operators can confirm that subscribers follow a restored cluster.
    pub const CONFIRMS_RESTORES: Self = Self(2);
    /// From this version on, nodes and policies have the fields for stock engines.
    pub const ADAPTS_REQUESTS: Self = Self(3);
    /// From this version on, agents can host servers.
    pub const HOSTS_SERVERS: Self = Self(4);
    /// From this version on, policies can keep responses.
    pub const KEEPS_RESPONSES: Self = Self(4);
    /// From this version on, names of tenants and policies need not be DNS labels, and prices have six decimal places.
    pub const TAKES_USUAL_VALUES: Self = Self(4);
    /// From this version on, writes say who made them, and can change [access](crate::access).
    pub const CONTROLS_ACCESS: Self = Self(5);
    /// From this version on, operators can pin the dialect of a server.
    pub const PINS_DIALECTS: Self = Self(6);
    /// Programs can use the admin API.
    pub const ISSUES_API_TOKENS: Self = Self(6);
    /// The planner scales deployments.
    pub const SCALES: Self = Self(7);
    /// A model can run several versions.
    pub const ROLLS_OUT: Self = Self(8);
    /// Hosts can be behind NAT, and come, move and go without an operator.
    pub const RUNS_UNATTENDED: Self = Self(9);
    /// The cluster has a global name.
    pub const SERVES_DNS: Self = Self(10);
    /// A rollout can compare the quality and the vectors of its versions.
    pub const EVALUATES: Self = Self(11);
    /// A tenant can be allowed the fields that engines accept from routers.
    pub const TRUSTS_ROUTERS: Self = Self(12);
    /// Tenants can be kept from models and suspended, their API tokens end with them, and keys have names and creators.
    pub const GOVERNS_TENANTS: Self = Self(13);
    /// Signing out of the console ends the session at every voter.
    pub const ENDS_SESSIONS: Self = Self(13);
    /// Entries of the audit log say which tenants and fields a write has touched.
    pub const DESCRIBES_CHANGES: Self = Self(13);
    /// There is room for a policy for each tenant, and for the revocation of each host.
    pub const HOLDS_LARGE_FLEETS: Self = Self(14);
    /// Scalers can be groups of instances in Google Cloud and Azure.
    pub const SCALES_ALL_CLOUDS: Self = Self(15);
    /// A drain can name a pod of a scaler.
    pub const DRAINS_PODS: Self = Self(15);
    /// Guards check prompts and responses.
    pub const GUARDS: Self = Self(16);
    /// Keys can be bound to networks, and suspended.
    pub const RESTRICTS_KEYS: Self = Self(17);
    /// The tokens of issuers can stand for API keys.
    pub const ACCEPTS_TOKENS: Self = Self(18);
    /// Tenants can have a response cache.
    pub const CACHES: Self = Self(18);
    /// Tenants can have files and batches.
    pub const RUNS_BATCHES: Self = Self(19);
    /// The ledger counts batches and hits of the response cache separately.
    pub const COUNTS_MODES: Self = Self(20);
    /// Prompts can be computed by prefill servers.
    pub const DISAGGREGATES: Self = Self(21);
    /// Tenants can have LoRA adapters.
    pub const SERVES_ADAPTERS: Self = Self(21);
    /// The state remembers which guards, issuers, private models and guarded regions were removed.
    pub const REMEMBERS_ALL_RIGHTS: Self = Self(22);
    /// Subjects of tokens can be suspended, and can share what they store.
    pub const GOVERNS_SUBJECTS: Self = Self(23);
    /// An issuer can have its own CA, and another claim for its audience.
    pub const ADAPTS_TO_ISSUERS: Self = Self(23);
    /// Stored data is erased only on an order or after a grace period, and former stores are remembered.
    pub const ORDERS_ERASURES: Self = Self(24);
    /// Guards have named rules that can mask, a canary, and kinds of unreadable input.
    pub const MASKS: Self = Self(25);
    /// The `source` of an adapter may change.
    pub const MOVES_ADAPTERS: Self = Self(26);
    /// Tenants can choose whether edges may hold their tool calls.
    pub const HOLDS_TOOL_CALLS: Self = Self(27);
    /// A model can have further names, for all tenants.
    pub const NAMES_MODELS: Self = Self(28);
    /// A model can have a default and a largest `max_tokens`.
    pub const BOUNDS_OUTPUT: Self = Self(28);
    /// A budget can be higher in one month.
    pub const EXTENDS_BUDGETS: Self = Self(28);
    /// A key can get another secret.
    pub const ROTATES_KEYS: Self = Self(28);
    /// The replicas of a deployment can be replaced on request.
    pub const RESTARTS_REPLICAS: Self = Self(28);
    /// The ledger also counts usage by the `user` of requests.
    pub const COUNTS_USERS: Self = Self(28);
    /// A version of the built-in engine can have settings, and follows all that its files declare.
    pub const ADAPTS_MODELS: Self = Self(29);
    /// A deployment can have several kinds of hardware.
    pub const MIXES_HARDWARE: Self = Self(30);
    /// Replicas can share a GPU, and take the GPUs of other models.
    pub const SHARES_GPUS: Self = Self(30);
    /// A deployment can have a `min` by the clock.
    pub const SCHEDULES: Self = Self(31);
    /// A deployment can have latency targets.
    pub const HAS_TARGETS: Self = Self(31);
    /// A deployment can keep capacity for a tenant, and requests can choose a service tier.
    pub const RESERVES: Self = Self(31);
    /// The ledger counts what replicas cost, and a model can have the prices of providers.
    pub const COUNTS_COSTS: Self = Self(31);
    /// Edges call the operator's tools for models.
    pub const HOSTS_TOOLS: Self = Self(32);
    /// Tenants can have vector stores.
    pub const SEARCHES_FILES: Self = Self(33);
    /// Edges can keep the chats of a tenant.
    pub const KEEPS_TRANSCRIPTS: Self = Self(34);
    /// The first version with jobs on idle GPUs.
    pub const RUNS_JOBS: Self = Self(35);
    /// The newest version that this release supports.
    pub const NEWEST: Self = Self(35);
    /// The first version in which members can be added and removed.
    pub const CHANGES_MEMBERS: Self = Self(2);

    /// `None` if this release does not know the version.
    pub fn new(number: u32) -> Option<Self> {
        (Self::FIRST.0..=Self::NEWEST.0).contains(&number).then_some(Self(number))
    }

    /// The newest version that a client supports, from the number in its request. Releases up to version 5 send none.
    pub fn from_client(number: u32) -> Self {
        Self(number.clamp(Self::CONTROLS_ACCESS.0, Self::NEWEST.0))
    }

    /// The same for a subscriber. Releases up to version 12 send none, and all count as that.
    pub fn from_subscriber(number: u32) -> Self {
        Self(number.clamp(Self::TRUSTS_ROUTERS.0, Self::NEWEST.0))
    }

    pub fn require(self, needed: Self) -> Result<(), NeedsVersion> {
        if self < needed { Err(NeedsVersion(needed)) } else { Ok(()) }
    }

    pub const fn number(self) -> u32 {
        self.0
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
