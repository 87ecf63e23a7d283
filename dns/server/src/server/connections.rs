//! The open TCP connections of all listeners, and which of them has to go when there are too many.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::{Limits, Network};

pub struct Connections {
    /// A few hundred at most, so scanning them costs less than accepting one.
    open: Mutex<Vec<Arc<Connection>>>,
    total_max: usize,
    per_network_max: usize,
}

pub struct Connection {
    network: Network,
    last_query: Mutex<Instant>,
    eviction: Notify,
}

pub struct Admitted {
    pub connection: Arc<Connection>,
    pub has_evicted: bool,
}

impl Connections {
    pub fn new(limits: &Limits) -> Self {
        let (total_max, per_network_max) = (limits.tcp_connections, limits.tcp_connections_per_network);
        Self { open: Mutex::default(), total_max, per_network_max }
    }

    /// A full table evicts, because otherwise a few networks could hold every place by staying silent.
    pub fn admit(&self, network: Network) -> Option<Admitted> {
        let mut open = self.open.lock();
        if open.iter().filter(|other| other.network == network).count() >= self.per_network_max {
            return None;
        }
        let has_evicted = open.len() >= self.total_max;
        if has_evicted {
            let idlest = (0..open.len()).min_by_key(|index| *open[*index].last_query.lock())?;
            open.swap_remove(idlest).eviction.notify_one();
        }
        let connection =
            Arc::new(Connection { network, last_query: Mutex::new(Instant::now()), eviction: Notify::new() });
        open.push(connection.clone());
        Some(Admitted { connection, has_evicted })
    }

    pub fn release(&self, connection: Arc<Connection>) {
        self.open.lock().retain(|other| !Arc::ptr_eq(other, &connection));
    }
}

impl Connection {
    pub fn record_query(&self) {
        *self.last_query.lock() = Instant::now();
    }

    pub async fn evicted(&self) {
        self.eviction.notified().await;
    }
}
