"""Register Mesos frameworks."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.integrations.frameworks.allocator import Allocator
from nomadpy.server.integrations.frameworks.endpoints import Frameworks
from nomadpy.server.integrations.frameworks.sessions import Sessions
from nomadpy.server.integrations.frameworks.streams import FrameworkStreams


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    sessions = server.duties.add(Sessions(server.core))
    allocator = server.duties.add(Allocator(server.core, sessions, server.applier, server.queue))
    server.add_endpoints(Frameworks, partial(FrameworkStreams, authenticator=server.authenticator))
    server.extensions.contention.append(allocator.contention)
