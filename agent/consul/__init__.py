"""Integrate with an existing Consul: service registration, workload identity login and template reads."""
