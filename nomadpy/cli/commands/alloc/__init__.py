"""The allocation commands."""
