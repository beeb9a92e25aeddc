"""Hooks that run when tasks and allocations start and stop. Each module has one concern; order.py sets the order."""
