"""Register the input and output files of runs."""

from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.run_files.hook import RunFilesHook
from nomadpy.agent.run_files.live_stdout import LiveStdout
from nomadpy.agent.run_files.results import ResultCollector
from nomadpy.agent.run_files.store import RunFileStore


def register(agent: CoreAgent, images: NodeImages) -> RunFileStore:
    """Add the feature to a client. The files share the images' blob store."""
    store = RunFileStore(agent.caller, images, agent.clock, agent.credentials)
    points = agent.extension_points
    points.endpoints.append(store.serve)
    if agent.has_disk:
        points.endpoints.append(LiveStdout(agent.directories.root).serve)
        points.hooks.task_inputs.append(RunFilesHook(store))
        points.results = ResultCollector(store, agent.state, agent.directories.root)
    return store
