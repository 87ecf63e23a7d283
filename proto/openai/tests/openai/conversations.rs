//! Conversations of agents through both translations: what the server gets, what the client gets, and what comes back.

mod client;
mod histories;
mod pieces;
mod tools;
mod turns;
