"""Wait until the ingress nodes answer a host name's challenge. The CA may contact any of them."""

import asyncio
import contextlib
from collections.abc import Iterable

from nomadpy.models.network.certificates import ChallengeRequest
from nomadpy.models.network.ingress import HAPROXY_ATTRIBUTE
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import web_certificates
from nomadpy.runtime.errors import DefiniteError, IndefiniteError

WAIT_S = 60.0
"""After this, the order goes ahead, because DNS may not point to the nodes that are late."""
POLL_S = 1.0


async def unready_nodes(
    caller: Caller, nodes: Iterable[Node], host_name: str, thumbprint: str
) -> dict[str, str]:
    """Return the nodes that would fail the challenge, by name, with the reason."""
    problems: dict[str, str] = {}

    async def wait_for(node: Node) -> None:
        request = ChallengeRequest(node_id=node.id, host_name=host_name, thumbprint=thumbprint)
        try:
            async with asyncio.timeout(WAIT_S):
                problem = await _problem(caller, request)
        except TimeoutError:
            problem = "has not loaded the host name's route"
        if problem:
            problems[node.name] = problem

    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            if node.status == "ready" and HAPROXY_ATTRIBUTE in (node.attributes or {}):
                tasks.create_task(wait_for(node), name="challenge-readiness")
    return problems


async def _problem(caller: Caller, request: ChallengeRequest) -> str:
    # An older agent cannot report, and HAProxy keeps serving while its agent is stopped.
    with contextlib.suppress(DefiniteError):
        while True:
            with contextlib.suppress(IndefiniteError):
                status = await caller.call(web_certificates.CHALLENGE, request, timeout_s=WAIT_S)
                if status.is_ready or status.problem:
                    return status.problem
            await asyncio.sleep(POLL_S)
    return ""
