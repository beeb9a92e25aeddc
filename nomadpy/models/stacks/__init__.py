"""Stacks: their releases, their history, and where their other state is stored."""
