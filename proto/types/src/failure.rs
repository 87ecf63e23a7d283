//! Why an attempt failed, as region agents report it in the `rhumb-failure` header.

/// A response with this header comes from the region agent, never from the model, so the edge tries another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failure {
    /// The node's queue is full.
    QueueFull,
    /// The node finishes running requests and accepts no new ones.
    Draining,
    /// No replica of this version that is untried is ready on this node.
    NoReplica,
    /// The replica disconnected before it answered.
    ReplicaLost,
    /// The replica answered with a server error.
    ReplicaFailed,
    /// The request's deadline passed while it was queued.
    DeadlinePassed,
    /// The stream was preempted by a request of a higher class.
    Preempted,
    /// The node does not support the request's protocol version.
    Protocol,
}

crate::text_enum! { Failure {
    QueueFull: "queue-full",
    Draining: "draining",
    NoReplica: "no-replica",
    ReplicaLost: "replica-lost",
    ReplicaFailed: "replica-failed",
    DeadlinePassed: "deadline-passed",
    Preempted: "preempted",
    Protocol: "protocol",
} or UnknownFailure }

impl Failure {
    /// The HTTP status that an agent answers with.
    pub fn status(self) -> u16 {
        match self {
            Self::QueueFull | Self::Draining | Self::NoReplica | Self::Preempted => 503,
            Self::ReplicaLost | Self::ReplicaFailed => 502,
            Self::DeadlinePassed => 504,
            Self::Protocol => 400,
        }
    }

    /// False where the node works correctly but has no capacity, replica or time left. Such failures do not open the
    /// circuit breaker, since the node's load report shows them already. If `no-replica` did, a restart of the engines
    /// would keep the breaker open for longer than the restart takes.
    pub fn is_fault(self) -> bool {
        match self {
            Self::QueueFull | Self::Draining | Self::NoReplica | Self::DeadlinePassed | Self::Preempted => {
                false
            }
            Self::ReplicaLost | Self::ReplicaFailed | Self::Protocol => true,
        }
    }
}

/// Sent by a newer agent. Treat it as a fault of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown failure")]
pub struct UnknownFailure;
