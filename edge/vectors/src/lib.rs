//! Vector stores: what they keep, and how they are searched. Pure.
//!
//! To index a file, an edge reads its [`text`], cuts that into [`chunks`], has [`models`] make a [`vector`] of each, and
//! writes those with their [`words`] into a [`segment`]. The [`catalog`] of a vector store says which segments count, and
//! [`names`] where they are.
//!
//! To search, an edge sends a [`query`] to a replica, which applies its [`filter`] and [`rank`]s all chunks.
//!
//! [`call`] has the paths of the API, [`request`] what clients send, and [`objects`] what they get.

pub mod call;
pub mod catalog;
pub mod chunks;
pub mod filter;
pub mod models;
pub mod names;
pub mod objects;
pub mod query;
pub mod rank;
pub mod request;
pub mod segment;
pub mod text;
pub mod vector;
pub mod words;
