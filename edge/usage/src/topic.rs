//! A destination in Kafka, as written in settings. Builds without Kafka read it too.

/// A topic of a Kafka cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// `host:port` of some brokers, which name the others.
    pub brokers: Vec<String>,
    pub name: String,
    /// Whether to use TLS. The brokers' certificates must be trusted by the host.
    pub tls: bool,
}
