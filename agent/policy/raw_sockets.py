"""Give imported containers the raw sockets that `ping` needs, where they cannot forge traffic with them."""

import contextlib
from collections.abc import Callable

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.cluster.settings import ClientSettingsRequest
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods.cluster_settings import NODE_GRANTS
from nomadpy.runtime.errors import NomadError

_READ_TIMEOUT_S = 3.0


class RawSocketsHook(TaskHook):
    """A team's tasks get none. While the servers are unreachable, their last response applies."""

    name = "raw-sockets"

    def __init__(self, caller: Caller, proof: Callable[[], NodeProof]) -> None:
        self._caller, self._proof = caller, proof
        self._allowed: dict[str, bool] = {}

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        network, job, name = subject.alloc_network, subject.alloc.job, subject.alloc.namespace
        if not (network and network.prevents_spoofing and job and is_converted(job.meta)):
            return Prepared()
        node, options = self._proof(), QueryOptions(namespace=name)
        request = ClientSettingsRequest(
            node_id=node.node_id, secret_id=node.secret_id, options=options
        )
        with contextlib.suppress(NomadError):
            reply = await self._caller.call(NODE_GRANTS, request, timeout_s=_READ_TIMEOUT_S)
            self._allowed[name] = not reply.is_team
        if name not in self._allowed:
            subject.say("Failed to read the namespace, so ping may fail until the task restarts")
        return Prepared(raw_sockets=self._allowed.get(name, False))
