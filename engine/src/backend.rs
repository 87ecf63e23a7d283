//! The arithmetic of a model.
//!
//! **Each output element has one fixed order of operations.** An element of a product is one chain of fused
//! multiply-adds in the order of its inputs, and vectors run across elements, never along a chain. So nothing else can
//! change it: not the other rows, the size of a prefill chunk, the number of threads or the vector width of the
//! processor. A token has the same bits whether it is decoded alone, computed again in a chunk after a preemption, or
//! on another machine, and a resumed stream continues exactly.
//!
//! [`panel`] has the forms in which weights are stored, and [`cpu`] is the only backend.

pub mod cpu;
pub mod float16;
pub mod panel;

/// Numbers the bits that this engine computes. A change of any result needs the next number, so that a stream that
/// moves between two releases is not called exact. The first had no fused multiply-add, and an f32 cache.
pub const ARITHMETIC: u32 = 2;
