//! What the supervisors of all engines share.

pub mod life;
