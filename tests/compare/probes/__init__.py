"""The probes, one module per subject. Every module in this package is loaded."""
