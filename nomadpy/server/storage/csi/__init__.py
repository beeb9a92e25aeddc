"""CSI on the servers: the API, and the leader loop that attaches and detaches volumes."""
