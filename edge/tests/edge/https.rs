//! Handshakes with HTTPS clients.

use crate::world::{Scene, World};
use edge::File;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, ClientConfig, HandshakeKind, NamedGroup, RootCertStore};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// An edge, its address for HTTPS, and the CA of its certificate.
async fn start_edge() -> (World, SocketAddr, RootCertStore) {
    let scene = Scene::stored().await;
    let tls = scene.tls();
    let address = tls.listen;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(tls.certificate.with_file_name("ca.pem")).unwrap()).unwrap();
    let file = File { tls: Some(tls), ..scene.file(None) };
    (scene.start_as(file).await, address, roots)
}

fn offering(groups: &[NamedGroup]) -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(outbound::crypto_provider());
    provider.kx_groups.retain(|group| groups.contains(&group.name()));
    Arc::new(provider)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_needs_no_second_hello_and_gets_p384_only_if_it_offers_nothing_else() {
    use NamedGroup::{X25519, secp256r1, secp384r1};
    let (_world, address, roots) = start_edge().await;

    for groups in [&[X25519, secp256r1, secp384r1][..], &[secp256r1, secp384r1], &[secp384r1]] {
        // Small fragments spread the first message over several records.
        for (version, fragment_bytes) in [(&TLS13, None), (&TLS13, Some(64)), (&TLS12, None)] {
            let mut config = ClientConfig::builder_with_provider(offering(groups))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            config.max_fragment_size = fragment_bytes;
            let socket = TcpStream::connect(address).await.unwrap();
            let connector = TlsConnector::from(Arc::new(config));
            let stream = connector.connect("edge.test".try_into().unwrap(), socket).await.unwrap();
            let (_, connection) = stream.get_ref();
            let group = connection.negotiated_key_exchange_group().unwrap().name();
            assert_eq!(
                (group, connection.handshake_kind()),
                (groups[0], Some(HandshakeKind::Full)),
                "{version:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_first_message_gets_an_alert_whatever_its_size() {
    const ALERT: u8 = 21;
    let (_world, address, _) = start_edge().await;

    // The larger one is longer than what the edge reads ahead.
    for bytes in [100, 40_000] {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(&hello_of_zeros(bytes)).await.unwrap();
        assert_eq!(kit::soon(socket.read_u8()).await.ok(), Some(ALERT), "{bytes} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_told_that_its_protocol_is_not_offered() {
    let (_world, address, _) = start_edge().await;

    let mut config = ClientConfig::builder_with_provider(outbound::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = vec![b"imap".to_vec()];
    let socket = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let error = connector.connect("edge.test".try_into().unwrap(), socket).await.unwrap_err();
    let alert = rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol);
    assert_eq!(error.downcast::<rustls::Error>().unwrap(), alert);
}

/// The TLS records of a `ClientHello` whose body is all zeros.
fn hello_of_zeros(bytes: u16) -> Vec<u8> {
    const HANDSHAKE_RECORD: [u8; 3] = [22, 3, 1];
    const CLIENT_HELLO: [u8; 2] = [1, 0];
    let message = [&CLIENT_HELLO[..], &bytes.to_be_bytes(), &vec![0; bytes.into()]].concat();
    let record = |part: &[u8]| {
        let length = u16::try_from(part.len()).unwrap();
        [&HANDSHAKE_RECORD[..], &length.to_be_bytes(), part].concat()
    };
    message.chunks(4_096).flat_map(record).collect()
}
