//! Answers DNS queries from zones that are encoded and signed ahead.
