"""Deploy the same stack files on Docker Swarm and nomadpy, and compare what their containers see."""
