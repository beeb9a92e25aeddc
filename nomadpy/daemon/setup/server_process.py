"""The process of a server with every feature, as the daemon and the simulator run it."""

from __future__ import annotations

from nomadpy.daemon.setup.base_server_process import BaseServerProcess
from nomadpy.server.server import Server


class ServerProcess(BaseServerProcess[Server]):
    """See BaseServerProcess."""

    server_class = Server
