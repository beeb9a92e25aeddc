"""Usage history and ingress requests, which a server collects from the nodes."""
