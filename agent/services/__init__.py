"""Service registration, health checks, task certificates and workload identities."""
