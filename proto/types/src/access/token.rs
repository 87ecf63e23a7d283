//! Tokens with which hosts and operators get their first certificate: `rhj1_` and 84 characters of base32.
//!
//! One string holds the secret and the pin of the certificate authority, so that nobody can join without checking who
//! answers.

use super::Digest;
use data_encoding::BASE32_NOPAD;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Token {
    pub secret: Secret,
    /// SHA-256 of the authority's public key.
    pub pin: Digest,
}

/// Random bytes. `Debug` does not show them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub [u8; 16]);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error("this is not a token; tokens begin with {}", Token::PREFIX)]
    Prefix,
    #[error("the token is incomplete or mistyped; copy it again")]
    Damaged,
}

impl Secret {
    pub fn digest(&self) -> Digest {
        Digest::from_content(&self.0)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "secret of {}", self.digest().short())
    }
}

impl Token {
    pub const PREFIX: &str = "rhj1_";

    /// The whole token, to be shown once.
    pub fn reveal(&self) -> String {
        let content = [&self.secret.0[..], &self.pin.0].concat();
        let bytes = [&content[..], &Digest::from_content(&content).0[..CHECKSUM_BYTES]].concat();
        format!("{}{}", Self::PREFIX, BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }
}

impl FromStr for Token {
    type Err = BadToken;

    /// Ignores white space, since terminals and mail break long lines.
    fn from_str(text: &str) -> Result<Self, BadToken> {
        let text = text.split_whitespace().collect::<String>().to_ascii_lowercase();
        let digits = text.strip_prefix(Self::PREFIX).ok_or(BadToken::Prefix)?;
        let read = || {
            let bytes = BASE32_NOPAD.decode(digits.to_ascii_uppercase().as_bytes()).ok()?;
            let (secret, rest) = bytes.split_first_chunk()?;
            Some(Self { secret: Secret(*secret), pin: Digest(*rest.first_chunk()?) })
        };
        read().filter(|token| token.reveal() == text).ok_or(BadToken::Damaged)
    }
}

const CHECKSUM_BYTES: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn token_is_read_whole_or_not_at_all(secret: [u8; 16], pin: [u8; 32], at in 5_usize..89, junk in "\\PC*") {
            let token = Token { secret: Secret(secret), pin: Digest(pin) };
            let text = token.reveal();
            let (head, tail) = text.split_at(at);
            prop_assert_eq!(format!(" {head}\r\n{tail}\n").parse(), Ok(token));
            prop_assert_eq!(head.parse::<Token>(), Err(BadToken::Damaged));
            let other = if tail.starts_with('a') { 'b' } else { 'a' };
            prop_assert_eq!(format!("{head}{other}{}", &tail[1..]).parse::<Token>(), Err(BadToken::Damaged));
            let prefixed = format!("rhj1_{junk}");
            prop_assert!(prefixed.parse::<Token>().is_err());
        }
    }
}
