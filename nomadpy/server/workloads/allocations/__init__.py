"""Allocations: their API, status reports from clients, and ports that must move."""
