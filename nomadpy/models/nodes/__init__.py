"""Nodes and what they provide: ports, volumes, devices, proxies and statistics."""
