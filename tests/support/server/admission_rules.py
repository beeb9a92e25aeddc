"""The features' admission rules, for tests that admit a job without a server."""

from nomadpy.server.networking.ingress.admission import RouteRule
from nomadpy.server.storage.csi.rules import PluginRule
from nomadpy.server.storage.images.admission import ImageRule

RULES = (PluginRule(), ImageRule(), RouteRule())
