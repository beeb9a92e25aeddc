"""Scale task groups and node pools, and recommend task resources."""
