//! A snapshot, and a server on loopback that follows a script.

use crate::{Edge, Name, Region, Snapshot};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::response::Response;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use types::{Place, RegionName};

/// `api.example.com` leads to `eu` and `us`, and `eu.api.example.com` only to `eu`.
///
/// An edge is its region, its address, its weight, and `dead` if it is, such as `eu 10.0.0.1:443 100 dead`.
pub fn snapshot(edges: &[&str]) -> Snapshot {
    let [eu, us]: [RegionName; 2] = ["eu", "us"].map(|name| name.parse().unwrap());
    let edge = |text: &&str| {
        let words: Vec<_> = text.split(' ').collect();
        let address: SocketAddr = words[1].parse().unwrap();
        Edge {
            region: words[0].parse().unwrap(),
            address: address.ip(),
            port: address.port(),
            is_tls: address.port() == 443,
            weight: words[2].parse().unwrap(),
            is_healthy: words.len() == 3,
        }
    };
    Snapshot {
        domain: "api.example.com".to_owned(),
        ttl_seconds: 10,
        names: vec![
            Name { name: "api.example.com".to_owned(), regions: vec![eu.clone(), us.clone()] },
            Name { name: "eu.api.example.com".to_owned(), regions: vec![eu.clone()] },
        ],
        regions: vec![
            Region { name: eu, place: Place { latitude: 50.1109, longitude: 8.6821 } },
            Region { name: us, place: Place { latitude: 45.5, longitude: -122.678 } },
        ],
        edges: edges.iter().map(edge).collect(),
    }
}

/// Heads and bodies.
pub type Requests = Arc<Mutex<Vec<(Parts, String)>>>;

/// Returns its URL. After the script it responds with an empty 200.
pub async fn serve(script: Vec<Response>) -> (String, Requests) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (requests, script) = (Requests::default(), Arc::new(Mutex::new(script.into_iter())));
    let shared = Arc::clone(&requests);
    let handler = move |request: Request| async move {
        let (head, body) = request.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        shared.lock().push((head, String::from_utf8(body.into()).unwrap()));
        script.lock().next().unwrap_or_default()
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    (url, requests)
}
