"""Register warm workers."""

from collections.abc import Callable

from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.workers.exchange import OpenExchange
from nomadpy.agent.workers.hook import WorkerHook
from nomadpy.agent.workers.http_exchange import HttpExchange
from nomadpy.agent.workers.link import ServerLink


def register(
    agent: CoreAgent,
    files: RunFileStore,
    inside: Callable[[str], str],
    open_exchange: OpenExchange | None,
) -> None:
    """Add the feature to a client. inside: see agent/services/probes.py. open_exchange: None for HTTP."""
    link = ServerLink(agent.caller, agent.credentials, agent.entropy)

    def over_http(task: HookedTask) -> HttpExchange:
        return HttpExchange(task, files, link.token_for(task.alloc.id), inside, agent.entropy)

    points = agent.extension_points
    hook = WorkerHook(link, open_exchange or over_http)
    points.hooks.task_inputs.append(hook)
    points.endpoints.append(hook.serve)
    points.tasks_after_registration["worker-reports"] = link.run
