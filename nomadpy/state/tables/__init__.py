"""The writes to each table, one module per subject."""
