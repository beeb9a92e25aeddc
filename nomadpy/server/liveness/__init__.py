"""Notice within seconds that a node has stopped responding."""
