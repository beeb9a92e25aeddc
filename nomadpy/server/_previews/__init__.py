"""Preview copies of stacks."""
