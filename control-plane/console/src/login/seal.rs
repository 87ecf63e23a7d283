//! Signs what browsers carry for the console, so that voters store no sessions and each accepts those of the others.
//! Pure.

use data_encoding::BASE64URL_NOPAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::UnixMs;

pub(super) struct Seal([u8; 32]);

/// Each has a key of its own, so that a link cannot be used as a session.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Ticket,
    Session,
    OidcFlow,
}

impl Seal {
    pub(super) fn new(secret: &str, purpose: Purpose) -> Self {
        let context = match purpose {
            Purpose::Ticket => "rhumb 2026 ticket for the console",
            Purpose::Session => "rhumb 2026 session of the console",
            Purpose::OidcFlow => "rhumb 2026 OIDC flow of the console",
        };
        Self(blake3::derive_key(context, secret.as_bytes()))
    }

    pub(super) fn close(&self, value: &impl Serialize, expires: UnixMs) -> String {
        let mut sealed = serde_json::to_vec(&(expires, value)).expect("names and numbers always serialise");
        sealed.extend(blake3::keyed_hash(&self.0, &sealed).as_bytes());
        BASE64URL_NOPAD.encode(&sealed)
    }

    /// `None` if it was changed or has expired.
    pub(super) fn open<T: DeserializeOwned>(&self, sealed: &str, now: UnixMs) -> Option<T> {
        self.open_with_expiry(sealed, now).map(|(_, value)| value)
    }

    pub(super) fn open_with_expiry<T: DeserializeOwned>(
        &self,
        sealed: &str,
        now: UnixMs,
    ) -> Option<(UnixMs, T)> {
        let sealed = BASE64URL_NOPAD.decode(sealed.as_bytes()).ok()?;
        let (json, signature) = sealed.split_last_chunk::<{ blake3::OUT_LEN }>()?;
        // A `Hash` compares in constant time.
        let json = (blake3::keyed_hash(&self.0, json) == *signature).then_some(json)?;
        let (expires, value): (UnixMs, T) = serde_json::from_slice(json).ok()?;
        (now < expires).then_some((expires, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn only_what_was_sealed_opens(text: String, place: prop::sample::Index, letter in "[A-Za-z0-9_-]?") {
            let seal = Seal::new("secret", Purpose::Session);
            let sealed = seal.close(&text, UnixMs(10));
            prop_assert_eq!(seal.open(&sealed, UnixMs(9)), Some(text));
            prop_assert_eq!(seal.open::<String>(&sealed, UnixMs(10)), None);
            for other in [Seal::new("secret", Purpose::Ticket), Seal::new("other", Purpose::Session)] {
                prop_assert_eq!(other.open::<String>(&sealed, UnixMs(9)), None);
            }
            let (mut changed, at) = (sealed.clone(), place.index(sealed.len()));
            changed.replace_range(at..=at, &letter);
            prop_assert_eq!(seal.open::<String>(&changed, UnixMs(9)).is_some(), changed == sealed);
        }
    }
}
