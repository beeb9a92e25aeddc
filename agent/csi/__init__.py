"""CSI on a client: plugin supervision, the gRPC client, and volume mounts."""
