"""The admin API, with the commands of its page and schemathesis."""
