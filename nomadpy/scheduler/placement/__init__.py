"""Choose nodes for a task group's allocations."""
