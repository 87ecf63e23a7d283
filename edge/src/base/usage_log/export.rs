//! Exports usage records to the store of `[usage.export]` and the topic of `[usage.kafka]`. The ledger gets only sums.
//!
//! `destinations` does the work; `disabled` replaces it in a build without the feature `export`.

#[cfg(feature = "export")]
mod destinations;
#[cfg(not(feature = "export"))]
mod disabled;

#[cfg(feature = "export")]
pub(crate) use destinations::{Destinations, Export};
#[cfg(not(feature = "export"))]
pub(crate) use disabled::{Destinations, Export};
