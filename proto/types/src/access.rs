//! Who belongs to a cluster, and who may do what. Voters replicate this with the intent, but subscribers never get it.
//!
//! | Module | Content |
//! |---|---|
//! | [`holder`] | roles, levels of operators, and who holds a certificate |
//! | [`record`] | what voters store: invitations, hosts, operators, requests for approval |
//! | [`action`] | how that changes |
//! | [`trust`] | which certificates every process accepts |
//! | [`audit`] | the log of all changes |
//! | [`token`], [`join`] | how a host or an operator gets a first certificate |
//! | `since` | the cluster version that each change and record needs |
//! | [`api_token`] | how programs call the admin API |
//! | [`person`] | who is signed in to the console, and who has signed out |
//! | [`digest`] | hashes |
//!
//! Logs, snapshots and calls hold these types as JSON. So names of fields and variants never change, and a new field
//! must be left out while it has its default.

pub mod action;
pub mod api_token;
pub mod audit;
pub mod digest;
pub mod holder;
pub mod join;
pub mod person;
pub mod record;
mod since;
pub mod token;
pub mod trust;

pub use action::{Act, Action, Enrolment, Order};
pub use api_token::{ApiToken, Bearer, Idempotency, Permissions, Receipt, Scope, TokenName};
pub use audit::{AuditEntry, BrokenChain, Effect, Touched};
pub use digest::Digest;
pub use holder::{BadHolder, Holder, Level, Role};
pub use person::{Person, SignOuts};
pub use record::{ApprovalRequest, Grant, Host, Invitation, KeyOrigin, Operator, Record, Standing, Use};
pub use token::{BadToken, Secret, Token};
pub use trust::Trust;
