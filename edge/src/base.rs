//! What steps and features stand on. Each part is given what it needs, and does not know [`Edge`](crate::Edge).

// The settings, and what decides whether a request is let in.
pub mod config;
pub(crate) mod limits_met;
pub(crate) mod losses;
pub(crate) mod memory;
pub(crate) mod quota;
pub(crate) mod refusal;
pub(crate) mod tenant_table;

// Where a request comes from, and how it ends.
pub(crate) mod entrance;
pub(crate) mod origin;
pub(crate) mod outcome;

// Connections, and what is known of the nodes behind them.
pub(crate) mod demand;
pub(crate) mod held;
pub(crate) mod network;
pub(crate) mod reservations;
pub(crate) mod servers;
pub(crate) mod waking;

// What is recorded about requests.
pub(crate) mod decision_log;
pub(crate) mod metrics;
pub(crate) mod trace_context;
pub(crate) mod traces;
pub(crate) mod usage_log;

// `clock` and `random` are the only sources of time and randomness for decisions.
pub(crate) mod alarm;
pub(crate) mod clock;
pub(crate) mod parse;
pub(crate) mod random;
