"""Build the server, client and API from the configuration. No other package wires them together."""

from nomadpy.daemon.main import main

__all__ = ["main"]
