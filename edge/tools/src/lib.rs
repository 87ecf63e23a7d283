//! The decisions about hosted tools. Pure.
//!
//! - [`choice`]: which of its tenant's tools a request gets
//! - [`rounds`]: what follows each round of its response
//! - [`result`], with [`hits`]: what model and client get of a tool's text
//! - [`files`]: the same for `file_search`

pub mod choice;
pub mod files;
pub mod hits;
pub mod result;
pub mod rounds;
