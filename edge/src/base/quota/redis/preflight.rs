//! Tries the server for `rhumb doctor`.

use super::Redis;
use super::connection::{Connection, Reason};
use ::redis::ConnectionAddr;
use types::admin::preflight::Check;

impl Redis {
    /// Opens another connection, which writes only the key that each new one does.
    pub(crate) async fn try_connection(&self) -> Check {
        let address = self.config.client.get_connection_info().addr();
        let path = match address {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
                Check::path("Redis", host, *port)
            }
            socket => Check::permission("the socket", socket),
        };
        let Err(failure) = Connection::open(&self.config).await else { return path };
        let commands = Check::permission(
            "INFO, SCRIPT LOAD and EVALSHA",
            format!("the keys {{{}:* of Redis at {address}", self.config.prefix),
        );
        match failure.reason {
            Reason::Timeout | Reason::Connection => path.blocked(failure),
            Reason::Authentication => {
                let purpose = format!("Redis at {address}");
                Check::secret(crate::base::quota::REDIS_PASSWORD, purpose, Some(&failure.to_string()))
            }
            Reason::Permission => commands.denied(failure),
            _ => commands.fails(failure, "give `quota.redis` a primary that accepts writes"),
        }
    }
}
