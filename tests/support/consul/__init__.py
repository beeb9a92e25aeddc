"""Agents, clients and recordings for the Consul tests."""
