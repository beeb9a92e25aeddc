"""Reset the TCP connections from this node to instances that are gone."""
