"""Consul's view of the service catalog: its JSON, its RPC handlers and the timers of TTL checks."""
