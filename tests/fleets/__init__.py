"""Autoscaling, rollouts and the distribution of weights, on clusters of real processes. They need the default features."""
