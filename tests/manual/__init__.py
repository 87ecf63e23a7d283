"""The examples of the task pages and the faults of the runbook print what the manual shows."""
