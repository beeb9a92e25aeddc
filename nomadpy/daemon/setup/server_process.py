"""The process of a server with every feature, as the daemon and the simulator run it."""

from nomadpy.agent.task_checks import check_block
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.server.process import BaseServerProcess
from nomadpy.server.server import Server


class ServerProcess(BaseServerProcess[Server]):
    """See BaseServerProcess."""

    server_class = Server
    schema = SCHEMA
    job_checks = (check_block,)
