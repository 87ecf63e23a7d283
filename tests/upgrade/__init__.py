"""Upgrades from each earlier release, process by process, and rollbacks until the cluster version is raised."""
