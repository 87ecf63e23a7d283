//! Ids, units and plain data that all packages share. Pure: no clock, randomness or I/O.
//!
//! | Module | Content |
//! |---|---|
//! | [`name`], [`version`], [`id`], [`api_key`] | names that operators choose; versions, ids and keys that Rhumb generates |
//! | [`time`], [`calendar`], [`units`], [`money`] | quantities |
//! | [`intent`] | the resources that operators configure |
//! | [`access`] | who belongs to a cluster, and who may do what |
//! | [`engine`], [`server_key`], [`server_status`] | servers of other makers |
//! | [`fleet`] | what agents, edges and scalers report to the planner |
//! | [`briefing`] | what edges tell each other through the voters |
//! | [`evidence`] | what edges report about a rollout |
//! | [`admin`] | what the admin endpoints of edges and region agents return |
//! | [`limit_id`] | how a limit is named outside of its resource |
//! | [`header`], [`event`], [`resume`], [`load`], [`failure`] | the protocol between edges and region agents |
//! | [`base_url`], [`host_port`], [`voter_address`], [`dial_map`], [`domain_name`], [`network`] | where to connect to |
//! | [`places`] | where regions are on the map |
//! | [`backoff`], [`error`] | when to retry, and what to say about a failure |
//! | [`cluster_version`], [`majority`] | which rules the voters of a cluster use, and how many may fail |
//! | [`manifest`] | the files of an export or a job in a store |
//! | [`roll_up`], [`usage`] | usage in sums: as edges report it, and as operators query it |

pub mod access;
pub mod admin;
pub mod api_key;
pub mod attainment;
pub mod backoff;
pub mod base_url;
pub mod briefing;
pub mod calendar;
pub mod cluster_version;
pub mod crashes;
pub mod destination;
pub mod dial_map;
pub mod domain_name;
pub mod engine;
pub mod error;
pub mod event;
pub mod evidence;
pub mod failure;
mod field_order;
pub mod fleet;
pub mod gpus;
pub mod header;
pub mod host_port;
pub mod id;
pub mod intent;
pub mod jobs;
pub mod limit_id;
pub mod load;
pub mod majority;
pub mod manifest;
pub mod money;
pub mod name;
pub mod network;
pub mod places;
pub mod results;
pub mod resume;
pub mod roll_up;
mod schema;
pub mod server_key;
pub mod server_status;
pub mod spending;
mod text;
pub mod time;
pub mod units;
pub mod usage;
pub mod version;
pub mod voter_address;

pub use api_key::{ApiKey, BadApiKey, KeyHash};
pub use backoff::Backoff;
pub use base_url::{BadBaseUrl, BaseUrl};
pub use calendar::Month;
pub use cluster_version::ClusterVersion;
pub use dial_map::DialMap;
pub use domain_name::{BadDomainName, DomainName};
pub use engine::Engine;
pub use event::{EventId, PrefixHash, StreamBroken, StreamPosition};
pub use failure::Failure;
pub use field_order::field_order;
pub use host_port::{BadHostPort, HostPort};
pub use id::{KeyId, Owner, Principal, ReplicaId, RequestId, StoredId, SubjectId, UserId};
pub use intent::NodeKey;
pub use limit_id::{CREDIT_PER_TOKEN, Draw, LimitId, Subject};
pub use load::{LoadFrame, LoadState};
pub use majority::{VOTERS_RTT_MAX, loss_of_voters};
pub use money::{BadAmount, Money, PerMillion, Price};
pub use name::{
    BadName, EngineRelease, GuardName, GuardRuleName, HardwareName, IssuerName, JobName, KeyName, ModelName,
    NodeName, PolicyName, ProgramName, RegionName, ResidencyName, SecretName, ServedName, TenantName,
    ToolName, VersionName, ZoneName,
};
pub use network::{BadNetwork, Network};
pub use resume::{BadResume, ResumeLine};
pub use server_key::{BadServerKey, ServerKey};
pub use server_status::{Condition, ServerStatus};
pub use time::{Monotonic, UnixMs};
pub use units::{Place, Priority};
pub use version::{BadVersion, ModelVersion};
pub use voter_address::VoterAddress;
