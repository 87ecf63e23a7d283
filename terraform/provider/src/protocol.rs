//! Version 6.8 of Terraform's plugin protocol.
//!
//! - [`value`], [`schema`], [`diagnostic`]: what Terraform and a provider exchange
//! - [`resource`]: the traits that resources and data sources implement
//! - [`plugin`]: the handshake and the socket; [`calls`]: what each call does; [`messages`], [`msgpack`]: the wire

mod calls;
mod diagnostic;
mod messages;
mod msgpack;
mod plugin;
mod resource;
mod schema;
mod value;

pub use diagnostic::{Diagnostic, Result};
pub use plugin::serve;
pub use resource::{Catalog, Change, Plan, Resource, Source};
pub use schema::{Attribute, Schema, Type};
pub use value::Value;
