"""The synchronous HTTP API client that the CLI and its tools share."""
