//! Checks that a parent zone delegates to our name servers.
