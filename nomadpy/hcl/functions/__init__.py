"""Functions available in job files. Each module defines its own function table."""
