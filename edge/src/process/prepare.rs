//! Reads the certificates that the configuration points to, and names all that can keep an edge from starting.

use crate::base::config::{Config, NotBuilt};
use crate::base::network::tls::HttpsAcceptor;
use crate::base::traces;
use crate::base::usage_log::spool::SpoolError;
use daemon::handover::HandoverError;
use identity::Identity;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use types::RegionName;

/// Why an edge cannot start, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use this edge's identity; fix `identity` or create the certificate again")]
    Identity(#[from] identity::LoadError),
    #[error(
        "the identity in {dir} belongs to {found}, but this is an edge in {region}; fix `identity` or `region`"
    )]
    WrongIdentity { dir: String, found: String, region: RegionName },
    #[error("cannot store the intent; make the directory in `data` writable or choose another")]
    Intent(#[from] client::follow::OpenError),
    #[error("cannot open the usage log; check `usage.dir`, or `data` if that is not set")]
    Usage(#[from] SpoolError),
    #[error(transparent)]
    NotBuilt(#[from] NotBuilt),
    #[cfg(feature = "export")]
    #[error("cannot export usage records; check `usage.export.url`")]
    Export(#[from] usage::export::StoreError),
    #[error("cannot serve HTTPS; check `tls.certificate` and `tls.key`")]
    Tls(#[from] identity::public::TlsError),
    #[error("cannot hand listening sockets over at {}", path.display())]
    Handover { path: PathBuf, source: HandoverError },
    #[cfg(feature = "redis")]
    #[error("cannot use the Redis server in `quota.redis`")]
    Redis(#[source] redis::RedisError),
    #[error("cannot export traces")]
    Traces(#[from] traces::BadCollector),
    #[error("cannot start the worker threads")]
    Threads(#[source] io::Error),
    #[error("cannot listen on {address}; stop the process that uses it or choose another address")]
    Listen { address: SocketAddr, source: io::Error },
}

/// The configuration, with the certificates that it points to.
pub struct Prepared {
    pub(crate) config: Config,
    pub(crate) identity: Identity,
    pub(crate) tls: Option<(SocketAddr, HttpsAcceptor)>,
    pub(crate) collector: Option<traces::Collector>,
}

/// Reads and checks the certificates that the configuration points to. Returns all problems at once.
pub fn prepare(config: Config) -> Result<Prepared, Vec<StartError>> {
    let identity = own_identity(&config);
    let tls = config.tls.as_ref().map(|tls| {
        let acceptor = HttpsAcceptor::new(&tls.certificate, &tls.key)?;
        Ok::<_, StartError>((tls.listen, acceptor))
    });
    let mut problems: Vec<StartError> = config.not_built().map(StartError::from).collect();
    let collector = config.traces.as_ref().map(traces::Collector::new);
    let collector = collector.and_then(|it| it.map_err(|bad| problems.push(bad.into())).ok());
    match (identity, tls.transpose()) {
        (Ok(identity), Ok(tls)) if problems.is_empty() => {
            return Ok(Prepared { config, identity, tls, collector });
        }
        (identity, tls) => problems.extend([identity.err(), tls.err()].into_iter().flatten()),
    }
    Err(problems)
}

fn own_identity(config: &Config) -> Result<Identity, StartError> {
    let identity = Identity::load(&config.identity)?;
    let name = identity.name();
    if name.role == identity::Role::Edge && name.region == config.region {
        return Ok(identity);
    }
    let (dir, found) = (config.identity.display().to_string(), name.to_string());
    Err(StartError::WrongIdentity { dir, found, region: config.region.clone() })
}
