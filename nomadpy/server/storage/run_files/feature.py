"""Register the input and output files of runs."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.run_files.endpoints import RunFiles
from nomadpy.server.storage.run_files.following import RunFollowing
from nomadpy.server.storage.run_files.keeper import RunFileKeeper
from nomadpy.server.storage.run_files.output_lookup import OutputLookup
from nomadpy.server.storage.run_files.transfers import RunFileTransfers


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(RunFiles, RunFileTransfers, OutputLookup, RunFollowing)
    server.duties.add(RunFileKeeper(server.services))
