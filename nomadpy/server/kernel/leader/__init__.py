"""Start and stop the leader's loops, and initialize a new cluster. Each loop is in its feature's package."""
