"""Deployments: their API, the leader's watcher, and the rules for progress and rollback."""
