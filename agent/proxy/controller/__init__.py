"""The agent's side of the service proxy. Everything outside this package runs in the proxy process."""
