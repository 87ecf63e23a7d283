"""Metrics, alerts, dashboards and traces, with Prometheus, Alertmanager and a receiver of OTLP."""
