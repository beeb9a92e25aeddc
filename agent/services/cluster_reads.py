"""Query the cluster on behalf of hooks, using the task's workload identity.

With the agent's own permissions, a template could expose data that the job is not allowed to read.
"""

import msgspec

from nomadpy.agent.services.certificates import Credentials
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import Read
from nomadpy.models.envelope import Answer, longest_wait_s
from nomadpy.models.jobs.task import Task
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.method import Method

_CALL_TIMEOUT_S = 15.0


class ClusterReads:
    """Runs queries with a task's identity. The agent creates one instance."""

    def __init__(self, caller: Caller, credentials: Credentials) -> None:
        self._caller = caller
        self._credentials = credentials

    async def read(
        self, alloc: Allocation, task: Task, method: Method[Read, Answer], request: Read
    ) -> Answer:
        """Query as the task, replacing any token in the request. Raises NomadError."""
        token = await self._credentials.identity(alloc, task)
        options = msgspec.structs.replace(request.options, token=token)
        wait_s = longest_wait_s(options.wait_ns / 1_000_000_000)
        return await self._caller.call(
            method,
            msgspec.structs.replace(request, options=options),
            timeout_s=wait_s + _CALL_TIMEOUT_S,
        )
