"""Jobs: registration, reads, plans, dispatch, periodic launches and the dependency graph."""
