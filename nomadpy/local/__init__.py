"""Job files and Docker images on the user's machine, for the CLI and the SDK."""
