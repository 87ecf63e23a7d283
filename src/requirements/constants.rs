//! The constants of other packages that requirements follow from.

use std::ops::RangeInclusive;

pub const ADAPTERS_PREFIX: &str = "rhumb-adapters/";
pub const BODY_BYTES_MAX: u64 = 32 << 20;
pub const BOOTSTRAP_PORTS: RangeInclusive<u16> = 21_000..=24_999;
pub const CACHE_MIB: u64 = 256;
pub const FIRST_GROUP_PORT: u16 = 29_500;
pub const LOGS_BYTES_MAX: u64 = (256 << 20) + (4 << 30);
pub const RESERVE_BYTES_MAX: u64 = 5_000_000_000;
pub const UPLOAD_BYTES_MAX: u64 = (200 << 20) + (64 << 10);
