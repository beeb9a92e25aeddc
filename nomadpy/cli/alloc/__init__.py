"""Commands of allocations."""
