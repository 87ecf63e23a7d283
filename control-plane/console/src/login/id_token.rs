//! Verifies an ID token of OpenID Connect, which must also be for this very login. Pure.

use configuration::console::OidcFile;
use jwt::{BadToken, Claims, KeySet, Token, texts};
use types::UnixMs;

pub(super) fn verify(
    token: &str,
    keys: &KeySet,
    settings: &OidcFile,
    nonce: &str,
    now: UnixMs,
) -> Result<Claims, BadToken> {
    let token = Token::parse(token)?;
    keys.has_signed(&token).then_some(()).ok_or(BadToken::Signature)?;
    token.check(&settings.issuer, jwt::Audience::new(&settings.client_id), now)?;
    let audience = texts(token.claim("aud"));
    let party = token.claim("azp").as_str().or(audience.first().copied().filter(|_| audience.len() == 1));
    (party == Some(&settings.client_id)).then_some(()).ok_or(BadToken::Claim("azp"))?;
    (token.claim("nonce") == nonce).then_some(token.claims).ok_or(BadToken::Claim("nonce"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::BASE64URL_NOPAD;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
    use serde_json::{Value, json};

    const ISSUER: &str = "https://login.example.net";

    fn settings() -> OidcFile {
        serde_json::from_value(json!({ "issuer": ISSUER, "client_id": "rhumb" })).unwrap()
    }

    #[test]
    fn a_token_must_be_the_providers_and_for_this_login() {
        let random = SystemRandom::new();
        let pair = || {
            let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
            EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &random).unwrap()
        };
        let (ours, other, encode) = (pair(), pair(), |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes));
        let (x, y) = ours.public_key().as_ref()[1..].split_at(32);
        let keys = json!({ "keys": [{ "kty": "EC", "x": encode(x), "y": encode(y) }] });
        let keys = KeySet::parse(&keys.to_string()).unwrap();
        let check = |key: &EcdsaKeyPair, algorithm: &str, name: &str, value: Value| {
            let mut claims = json!({ "iss": ISSUER, "aud": "rhumb", "nonce": "n", "sub": "7", "exp": 1000 });
            claims[name] = value;
            let signed =
                [json!({ "alg": algorithm }), claims].map(|it| encode(it.to_string().as_bytes())).join(".");
            let token =
                format!("{signed}.{}", encode(key.sign(&random, signed.as_bytes()).unwrap().as_ref()));
            verify(&token, &keys, &settings(), "n", UnixMs(900_000)).err()
        };
        assert_eq!(check(&ours, "ES256", "aud", json!(["rhumb"])), None);
        assert_eq!(check(&other, "ES256", "sub", json!("7")), Some(BadToken::Signature));
        assert_eq!(check(&ours, "none", "sub", json!("7")), Some(BadToken::Algorithm));
        assert_eq!(check(&ours, "ES256", "aud", json!(["shop", "rhumb"])), Some(BadToken::Claim("azp")));
        for name in ["iss", "aud", "azp", "nonce"] {
            assert_eq!(check(&ours, "ES256", name, json!("other")), Some(BadToken::Claim(name)));
        }
        assert_eq!(check(&ours, "ES256", "exp", json!(800)), Some(BadToken::Expired));
    }
}
