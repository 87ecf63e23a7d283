//! Reads the responses of nodes, and keeps what a resume needs of them.

mod checkpoint;
pub(crate) mod progress;
pub(crate) mod resume_buffer;
pub(crate) mod stream;
