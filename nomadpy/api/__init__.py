"""The HTTP API, which every agent serves. It reaches the cluster only through a Caller."""

from nomadpy.api.app import create_app
from nomadpy.api.context import ApiConfig
from nomadpy.api.listener.server import ApiServer
from nomadpy.api.local import LocalNode

__all__ = ["ApiConfig", "ApiServer", "LocalNode", "create_app"]
