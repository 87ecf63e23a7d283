//! Publishes the edges of a domain to Route 53 and to webhooks.
