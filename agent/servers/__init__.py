"""The client's connections to the servers."""
