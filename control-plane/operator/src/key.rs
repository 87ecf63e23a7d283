//! API keys. The control plane only gets the hash of a secret.

use crate::error::{Failure, Result};
use types::ApiKey;

/// A new random key.
pub fn generate() -> Result<ApiKey> {
    Ok(ApiKey::from_random(random()?, random()?))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(Failure::Random)?;
    Ok(bytes)
}
