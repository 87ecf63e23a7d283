//! `rhumb node add` verifies a server as an edge does.

use crate::world::World;
use rustls::pki_types::PrivateKeyDer;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

#[test]
fn the_cas_of_the_environment_and_of_the_cluster_are_trusted() {
    let world = World::start(&["--regions", "us-east"]);
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca.pem");
    let url = serve_models(&ca);
    let add = |url: &str, variables: &[(&str, &Path)]| {
        let mut command = world.command(&["node", "add", url, "--region", "us-east"]);
        let command = command.env_remove("SSL_CERT_FILE").env_remove("SSL_CERT_DIR");
        let output = command.envs(variables.iter().copied()).output().unwrap();
        if output.status.success() { String::new() } else { String::from_utf8(output.stderr).unwrap() }
    };
    assert!(add(&url, &[]).contains("UnknownIssuer"));
    assert_eq!(add(&url, &[("SSL_CERT_FILE", &ca)]), "");
    assert_eq!(add(&url, &[("SSL_CERT_DIR", dir.path())]), "");

    let error = add(&format!("https://{}:8443", world.edge(0).ip()), &[("SSL_CERT_FILE", &ca)]);
    assert!(error.contains("needs an API key"), "the edge's certificate is from the cluster's CA: {error}");
}

/// Starts a server with a self-signed certificate, which it writes to `ca`, and returns its URL.
fn serve_models(ca: &Path) -> String {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(ca, issued.cert.pem()).unwrap();
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(outbound::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![issued.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(config.clone()).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, socket);
            if BufReader::new(&mut stream).lines().map_while(Result::ok).any(|line| line.is_empty()) {
                let body = r#"{"object":"list","data":[{"id":"m","object":"model"}]}"#;
                let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            }
        }
    });
    url
}
