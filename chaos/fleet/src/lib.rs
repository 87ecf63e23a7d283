//! Simulates days of traffic against the real planner and routing.
