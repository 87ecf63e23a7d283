//! `POST /v1/responses`, [translated](crate::translate) to and from chat completions.
//!
//! [`request`] translates a request, with its [`input`] and its [`tools`], some of which are [`built_in`]. [`earlier`]
//! replaces what it refers to by the items of kept responses, and [`hosted_items`] reads the calls of hosted tools.
//! [`writer`] writes the response, in the shapes of [`wire`]. A [`turn`] is a request on a WebSocket.

mod built_in;
mod citations;
mod earlier;
mod hosted_items;
mod input;
mod request;
mod tools;
pub mod turn;
mod wire;
mod writer;

pub use earlier::{Earlier, References};
pub use request::{Background, ResponsesRequest, WarmUp};
