//! Takes a request in: reads it, finds out who sent it, and admits or refuses it.

pub(crate) mod admit;
pub(crate) mod authenticate;
pub(crate) mod body_bytes;
pub(crate) mod cors;
pub(crate) mod course;
pub(crate) mod fault;
pub(crate) mod models;
pub(crate) mod prefix;
pub(crate) mod receive;
pub(crate) mod refusal;
pub(crate) mod stop;
pub(crate) mod translate;
