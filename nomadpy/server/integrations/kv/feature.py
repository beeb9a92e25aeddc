"""Register Consul's KV store and sessions."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.integrations.kv.reads import KVReads
from nomadpy.server.integrations.kv.reseal import reseal_entries
from nomadpy.server.integrations.kv.session_timers import SessionTimers
from nomadpy.server.integrations.kv.sessions import KVSessions
from nomadpy.server.integrations.kv.writes import KVWrites


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.duties.add(SessionTimers(server.core))
    server.add_endpoints(KVReads, KVWrites, KVSessions)
    server.extensions.resealers.append(
        partial(reseal_entries, server.core, server.services.keyring)
    )
