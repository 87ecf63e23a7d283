//! JSON Web Tokens and key sets. The input has three lines: a header, claims and a key set.
//!
//! The target signs the first two itself, since a fuzzer cannot get past a signature.

#![no_main]

use data_encoding::BASE64URL_NOPAD;
use jwt::{KeySet, Token};
use libfuzzer_sys::fuzz_target;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use std::sync::LazyLock;
use types::UnixMs;

const ISSUER: &str = "https://issuer.test";
const AUDIENCE: &str = "rhumb";
const NOW_SECONDS: f64 = 1_000.0;
const SKEW_SECONDS: f64 = 60.0;

static SIGNER: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap());
static ISSUERS_KEYS: LazyLock<KeySet> = LazyLock::new(|| {
    let public = BASE64URL_NOPAD.encode(SIGNER.public_key().as_ref());
    KeySet::parse(&json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": public}]}).to_string())
        .unwrap()
});

fn sign(header: &str, claims: &str) -> String {
    let signed = [header, claims].map(|part| BASE64URL_NOPAD.encode(part.as_bytes())).join(".");
    format!("{signed}.{}", BASE64URL_NOPAD.encode(SIGNER.sign(signed.as_bytes()).as_ref()))
}

/// What is accepted must be in order for a plain reader of JSON too.
fn check_token(token: &Token<'_>, header: &str, claims: &str) {
    let header: Value = serde_json::from_str(header).unwrap();
    let claims: Value = serde_json::from_str(claims).unwrap();
    assert_eq!(claims.as_object(), Some(&token.claims));
    assert!(header.get("crit").is_none());
    let is_for_key = matches!(header["alg"].as_str(), Some("EdDSA" | "Ed25519"))
        && header["kid"].as_str().is_none_or(|id| id == "k");
    assert_eq!(ISSUERS_KEYS.has_signed(token), is_for_key);
    if token.check(ISSUER, jwt::Audience::new(AUDIENCE), UnixMs(NOW_SECONDS as u64 * 1_000)).is_ok() {
        assert_eq!(claims["iss"], ISSUER);
        assert!(claims["aud"] == AUDIENCE || claims["aud"].as_array().unwrap().contains(&json!(AUDIENCE)));
        assert_ne!(claims["sub"].as_str().unwrap(), "");
        assert!(claims["exp"].as_f64().unwrap() + SKEW_SECONDS > NOW_SECONDS);
        if let Some(not_before) = claims.get("nbf") {
            // Times are rounded down to a millisecond.
            assert!(not_before.as_f64().unwrap() - SKEW_SECONDS <= NOW_SECONDS + 0.001);
        }
    }
}

fuzz_target!(|input: &[u8]| {
    let Ok(text) = str::from_utf8(input) else { return };
    if let Ok(forged) = Token::parse(text) {
        assert!(!ISSUERS_KEYS.has_signed(&forged));
    }
    let [header, claims, key_set] = text.splitn(3, '\n').collect::<Vec<_>>()[..] else { return };
    let signed = sign(header, claims);
    let Ok(token) = Token::parse(&signed) else { return };
    check_token(&token, header, claims);
    if let Ok(other_keys) = KeySet::parse(key_set) {
        let listed: Value = serde_json::from_str(key_set).unwrap();
        assert!(listed["keys"].as_array().unwrap().iter().all(|key| key["d"].is_null()), "a private key");
        // Its points and moduli are arbitrary bytes, which must cause no panic.
        other_keys.has_signed(&token);
    }
});
