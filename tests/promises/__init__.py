"""The two tables of promises: every way in against every rule, and everything that is stored against every event."""
