"""Consul's HTTP API, served from our own catalog and KV store. It is imported only if `consul.builtin` is on."""
