//! What a command draws at random or from the clock. An approval is for exactly one change, so a command that is run again
//! must draw the same.

use crate::error::Failure;
use crate::{Result, moment};
use serde::{Deserialize, Serialize};
use types::UnixMs;
use types::access::Digest;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Seed {
    secret: Digest,
    pub now: UnixMs,
}

impl Seed {
    pub fn new() -> Result<Self> {
        Ok(Self { secret: Digest(random()?), now: moment::now() })
    }

    /// Up to 32 bytes, which tell nothing about those for another purpose.
    pub(crate) fn bytes<const N: usize>(&self, purpose: &str) -> [u8; N] {
        let digest = Digest::from_content(&[&self.secret.0, purpose.as_bytes()].concat());
        std::array::from_fn(|at| digest.0[at])
    }
}

/// Random bytes from the operating system.
pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(Failure::Random)?;
    Ok(bytes)
}
