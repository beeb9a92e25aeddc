"""Start and stop the leader's loops. Each loop is in the package of its subject."""
