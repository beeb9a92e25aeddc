"""Register warm workers."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.scaling.workers.admission import (
    NewRunSettings,
    WorkerJobName,
    start_command,
    stop_problem,
)
from nomadpy.server.scaling.workers.alert_checks import replaced_workers
from nomadpy.server.scaling.workers.endpoints import WorkerEndpoints
from nomadpy.server.scaling.workers.keeper import WorkerKeeper


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(WorkerEndpoints)
    server.duties.add(WorkerKeeper(server.core))
    server.extensions.admission_rules.extend((WorkerJobName(), NewRunSettings()))
    server.extensions.alert_checks[replaced_workers] = None
    server.extensions.stop_checks.append(stop_problem)
    server.extensions.run_starters.append(partial(start_command, server.core))
