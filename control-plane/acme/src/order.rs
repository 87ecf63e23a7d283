//! One order, from its challenges to the certificate.

use crate::error::{self, Error};
use crate::retry::{self, retry};
use instant_acme::{
    AuthorizationState, AuthorizationStatus, ChallengeStatus, ChallengeType, OrderStatus, RetryPolicy,
};
use outbound::response::excerpt;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fmt;
use std::time::Duration;

/// How control of a name is proven.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Dns01,
    TlsAlpn01,
}

pub struct Order {
    order: instant_acme::Order,
    names: Vec<String>,
    method: Method,
    proofs: Vec<Proof>,
}

/// A name and its wildcard have a proof each, with the same `name`. Both must be published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// Without `*.`.
    pub name: String,
    /// SHA-256 of the key authorisation: the value of the TXT record in base64url, or the `acmeIdentifier`.
    pub digest: [u8; 32],
}

pub struct Issued {
    pub chain_pem: String,
    /// PKCS #8.
    pub key_pem: String,
}

impl Order {
    pub(crate) async fn read(
        mut order: instant_acme::Order,
        names: &[String],
        method: Method,
    ) -> Result<Self, Error> {
        let count = order.state().authorizations.len();
        if count > names.len() {
            return Err(Error::unreadable("the order has more authorisations than names"));
        }
        let mut this = Self { order, names: names.to_vec(), method, proofs: Vec::new() };
        for index in 0..count {
            retry!(retry::bad_nonce, this.visit(index, Visit::Fetch))?;
        }
        let mut authorizations = this.order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(Error::from_library)?;
            let name = name_of(&authorization);
            match authorization.status {
                AuthorizationStatus::Pending => {}
                AuthorizationStatus::Valid => continue,
                _ => return Err(failure(&authorization)),
            }
            let Some(challenge) = authorization.challenge(method.challenge()) else {
                return Err(Error::NoChallenge { name, method });
            };
            // The caller publishes the proof under this name.
            let name = name.trim_start_matches("*.").to_owned();
            if !names.iter().any(|ordered| ordered.trim_start_matches("*.").eq_ignore_ascii_case(&name)) {
                return Err(Error::unreadable(format!("it asks for proof of {name}, which was not ordered")));
            }
            let digest = challenge.key_authorization().digest().as_ref().try_into();
            this.proofs.push(Proof { name, digest: digest.expect("SHA-256 has 32 bytes") });
        }
        Ok(this)
    }

    /// Only for pending authorisations: none if the CA has validated all names recently.
    pub fn proofs(&self) -> &[Proof] {
        &self.proofs
    }

    /// Call it when every server has the proofs: the CA looks only once. It takes at most five minutes.
    pub async fn finish(mut self) -> Result<Issued, Error> {
        let finished = tokio::time::timeout(FINISH_MAX, async {
            self.validate().await?;
            self.finalize().await
        });
        finished.await.unwrap_or(Err(Error::Unfinished))
    }

    async fn validate(&mut self) -> Result<(), Error> {
        for index in 0..self.order.state().authorizations.len() {
            retry!(retry::bad_nonce, self.visit(index, Visit::SayReady))?;
        }
        let polled = retry!(retry::outage, self.order.poll_ready(&POLLING));
        if self.order.state().status != OrderStatus::Invalid {
            return polled.map(drop);
        }
        let unexplained =
            Error::Validation { name: excerpt(&self.names.join(", ")), detail: NO_REASON.to_owned() };
        Err(self.failed_authorization().await.or(polled.err()).unwrap_or(unexplained))
    }

    /// The reason for an invalid order is in one of its challenges.
    async fn failed_authorization(&mut self) -> Option<Error> {
        let mut authorizations = self.order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let state = retry!(retry::bad_nonce, authorization.refresh()).ok()?;
            if state.status == AuthorizationStatus::Invalid {
                return Some(failure(state));
            }
        }
        None
    }

    async fn finalize(&mut self) -> Result<Issued, Error> {
        let (key, request) = key_and_request(&self.names).map_err(|error| Error::Key(error.into()))?;
        retry!(retry::bad_nonce, self.order.finalize_csr(&request))?;
        let chain_pem = retry!(retry::outage, self.order.poll_certificate(&POLLING))?;
        if public_key(&chain_pem) != Some(key.subject_public_key_info()) {
            return Err(Error::unreadable("it is not a chain of certificates for the order's key"));
        }
        Ok(Issued { chain_pem, key_pem: key.serialize_pem() })
    }

    /// Makes at most one request, so that each has its own retries: the library remembers what it has fetched.
    async fn visit(&mut self, index: usize, visit: Visit) -> Result<(), instant_acme::Error> {
        let mut authorizations = self.order.authorizations();
        for _ in 0..index {
            authorizations.next().await.transpose()?;
        }
        if let Some(mut authorization) = authorizations.next().await.transpose()?
            && visit == Visit::SayReady
            && authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(self.method.challenge())
            // A CA may hand out an earlier order again, whose validation has begun.
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
        Ok(())
    }
}

impl Method {
    fn challenge(self) -> ChallengeType {
        match self {
            Self::Dns01 => ChallengeType::Dns01,
            Self::TlsAlpn01 => ChallengeType::TlsAlpn01,
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Dns01 => "dns-01",
            Self::TlsAlpn01 => "tls-alpn-01",
        })
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Issued").field("chain_pem", &self.chain_pem).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    Fetch,
    SayReady,
}

fn name_of(authorization: &AuthorizationState) -> String {
    excerpt(&authorization.identifier().to_string())
}

fn failure(authorization: &AuthorizationState) -> Error {
    let problem = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref());
    let detail = problem.map_or_else(|| NO_REASON.to_owned(), error::detail);
    Error::Validation { name: name_of(authorization), detail }
}

/// A new key, and the certificate request in DER.
fn key_and_request(names: &[String]) -> Result<(KeyPair, Vec<u8>), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut parameters = CertificateParams::new(names)?;
    // CAs reject rcgen's default common name.
    parameters.distinguished_name = DistinguishedName::new();
    let request = parameters.serialize_request(&key)?.der().to_vec();
    Ok((key, request))
}

/// The public key of the first certificate.
fn public_key(chain_pem: &str) -> Option<Vec<u8>> {
    let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    Some(leaf.public_key().raw.to_vec())
}

const NO_REASON: &str = "it gave no reason";
/// For validation, and again for signing. Each takes seconds with Let's Encrypt, and minutes with some other CAs.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(150));
const FINISH_MAX: Duration = Duration::from_secs(300);
