use super::*;
use data_encoding::BASE64URL_NOPAD;
use proptest::prelude::*;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use types::UnixMs;
use types::intent::Rule;

const ISSUER: &str = "https://accounts.google.com";
const HEADER: &str = r#"{"alg":"EdDSA","kid":"k"}"#;

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn jwk(seed: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": BASE64URL_NOPAD.encode(pair(seed).public_key().as_ref())})
}

fn signed(seed: u8, header: &str, claims: &str) -> String {
    let signed = [header, claims].map(|part| BASE64URL_NOPAD.encode(part.as_bytes())).join(".");
    format!("{signed}.{}", BASE64URL_NOPAD.encode(pair(seed).sign(signed.as_bytes()).as_ref()))
}

fn claims(name: &str, value: Value) -> String {
    let mut claims = json!({"iss": ISSUER, "aud": "rhumb", "sub": "7", "exp": 1000});
    claims[name] = value;
    claims.to_string()
}

fn verify(text: &str) -> Result<Valid, BadToken> {
    let keys = KeySet::parse(&json!({"keys": [{"kty": "RSA"}, jwk(1)]}).to_string()).unwrap();
    let token = Token::parse(text)?;
    let valid = token.check(ISSUER, Audience::new("rhumb"), UnixMs(900_000))?;
    keys.has_signed(&token).then_some(valid).ok_or(BadToken::Signature)
}

#[test]
fn claims_must_be_in_order() {
    use BadToken::{Claim, Early, Expired};
    for (name, value, error) in [
        ("aud", json!(["shop", "rhumb"]), None),
        ("iss", json!("accounts.google.com"), None),
        ("exp", json!(840.5), None),
        ("nbf", json!(960), None),
        ("iss", json!("https://accounts.google.com/"), Some(Claim("iss"))),
        ("aud", json!("rhumb2"), Some(Claim("aud"))),
        ("aud", json!(null), Some(Claim("aud"))),
        ("sub", json!(""), Some(Claim("sub"))),
        ("exp", json!("1000"), Some(Claim("exp"))),
        ("nbf", json!("0"), Some(Claim("nbf"))),
        ("exp", json!(840), Some(Expired)),
        ("exp", json!(-1e300), Some(Expired)),
        ("nbf", json!(961), Some(Early)),
    ] {
        assert_eq!(verify(&signed(1, HEADER, &claims(name, value.clone()))).err(), error, "{name}: {value}");
    }
    // The manual tells how to compute it with `sha256sum`.
    let valid = verify(&signed(1, HEADER, &claims("iss", json!("accounts.google.com")))).unwrap();
    assert_eq!(valid.subject.to_string(), "27466af4af424be08aa5f91b3237e22e");
}

#[test]
fn only_a_key_of_the_issuer_signs_and_only_with_its_own_algorithm() {
    let good = claims("a", json!(1));
    for (seed, header, claims, error) in [
        (1, r#"{"alg":"EdDSA"}"#, &good, None),
        (2, &json!({"alg": "EdDSA", "jwk": jwk(2)}).to_string(), &good, Some(BadToken::Signature)),
        (1, r#"{"alg":"EdDSA","kid":"other"}"#, &good, Some(BadToken::Signature)),
        (1, r#"{"alg":"ES256"}"#, &good, Some(BadToken::Signature)),
        (1, r#"{"alg":"none"}"#, &good, Some(BadToken::Algorithm)),
        (1, r#"{"alg":"HS256"}"#, &good, Some(BadToken::Algorithm)),
        (1, r#"{"alg":"EdDSA","crit":["b64"]}"#, &good, Some(BadToken::Critical)),
        (1, HEADER, &good.replace(r#""a":1"#, r#""\u0073ub":"8""#), Some(BadToken::Malformed)),
        (1, HEADER, &claims("a", json!("a".repeat(13_000))), Some(BadToken::Malformed)),
    ] {
        assert_eq!(verify(&signed(seed, header, claims)).err(), error, "{header}");
    }
}

#[test]
fn a_key_set_needs_a_public_key_for_signatures() {
    let with = |name: &str, value: &str| {
        let mut key = jwk(1);
        key[name] = json!(value);
        json!({"keys": [key]})
    };
    let short = json!({"kty": "RSA", "e": "AQAB", "n": BASE64URL_NOPAD.encode(&[255; 128])});
    for (set, error) in [
        (json!([]), BadKeySet::Malformed),
        (json!({"keys": [short, 7]}), BadKeySet::Empty),
        (with("use", "enc"), BadKeySet::Empty),
        (with("alg", "RS256"), BadKeySet::Empty),
        (with("d", "AA"), BadKeySet::Private),
        (json!({"keys": vec![jwk(1); 257]}), BadKeySet::TooMany),
    ] {
        assert_eq!(KeySet::parse(&set.to_string()), Err(error));
    }
}

#[test]
fn a_rule_matches_a_whole_value() {
    let claims = json!({
        "groups": ["ml", 7], "team": "ml ops", "scp": "read write", "admin": true,
        "kubernetes.io": {"namespace": "prod"}, "email": "a@example.com", "email_verified": false,
    });
    let text = signed(1, HEADER, &claims.to_string());
    let matches = |rule: &str| {
        let (claim, has) = rule.split_once('=').unwrap();
        let rule: Rule =
            serde_json::from_value(json!({"claim": claim, "has": has, "key": "a".repeat(16)})).unwrap();
        Token::parse(&text).unwrap().first_rule(&[rule]).is_some()
    };
    for rule in
        ["groups=ml", "groups=7", "team=ml ops", "scp=write", "admin=true", "kubernetes.io.namespace=prod"]
    {
        assert!(matches(rule), "{rule}");
    }
    for rule in ["groups=m", "groups=ML", "team=ml", "missing=null", "namespace=prod", "email=a@example.com"]
    {
        assert!(!matches(rule), "{rule}");
    }
}

proptest! {
    #[test]
    fn a_token_with_any_other_character_is_rejected(at: prop::sample::Index, other in "[A-Za-z0-9._ä-]") {
        let good = signed(1, HEADER, &claims("a", json!(1)));
        let (mut text, at) = (good.clone(), at.index(good.len()));
        text.replace_range(at..=at, &other);
        prop_assert_eq!(verify(&text).is_ok(), text == good);
    }
}
