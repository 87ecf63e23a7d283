//! What is done about an edge that is too old to know a kind or a field. The edge itself always ignores it.

/// A precaution against an edge that would ignore something that it must not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EdgePrecaution {
    /// Commands and the admin API name the edge as outdated, after the write.
    Warn,
}

/// No precaution: an older edge does no harm by ignoring it.
pub const IGNORE: &[EdgePrecaution] = &[];
