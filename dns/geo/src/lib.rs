//! Where on Earth an IP address is.
