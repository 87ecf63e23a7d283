//! Reads a request from a client's connection, and finds out who sent it.

pub(crate) mod authenticate;
pub(crate) mod body_bytes;
pub(crate) mod cors;
pub(crate) mod prefix;
pub(crate) mod receive;
