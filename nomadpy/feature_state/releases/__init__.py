"""The state of stacks and their releases."""
