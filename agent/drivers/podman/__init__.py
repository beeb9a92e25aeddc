"""The `podman` driver."""
