"""Give a Docker task the grants of its stack, and stop it when one is revoked.

Grants come only from the servers. They are matched against the config before interpolation, and the driver checks the
interpolated one, so a variable cannot select or widen a grant.
"""

import asyncio
import contextlib
from collections.abc import Callable
from weakref import WeakKeyDictionary, WeakSet

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.jobspec.docker_needs import needs_of
from nomadpy.models.access.grant import GRANTS_ATTRIBUTE, NodeGrants, access_error, granted_to
from nomadpy.models.allocations.task_failure import NO_GRANT
from nomadpy.models.cluster.settings import ClientSettingsRequest
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods.cluster_settings import NODE_GRANTS
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

REVOKED_GRACE_S = 30
_WAIT_S = 60
_RECHECK_S = 3
_TIMEOUT_S = 10


class GrantsHook(TaskHook):
    """Its state lists the access that the running task uses, one per line."""

    name = "grants"

    def __init__(
        self, caller: Caller, credentials: Callable[[], tuple[str, str]], node: Callable[[], Node]
    ) -> None:
        self._caller = caller
        self._credentials = credentials
        self._node = node
        # This lets a task restart while the servers are unreachable.
        self._known: WeakKeyDictionary[HookedTask, set[str]] = WeakKeyDictionary()
        self._revoked: WeakSet[HookedTask] = WeakSet()

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if subject.task.driver != "docker" or not _stack(subject):
            return Prepared()
        attributes = self._node().attributes or {}
        needs = needs_of(subject.task.config or {})
        wanted = {n.access for n in needs if not (n.is_met(attributes) or access_error(n.access))}
        if not wanted:
            return Prepared()
        try:
            await self._refresh(subject, 0)
        except NomadError as cause:
            if subject not in self._known:
                message = f"failed to read the stack's grants: {cause.message}"
                raise SetupError(message, recoverable=True) from cause
        if missing := sorted(wanted - self._known[subject]):
            subject.say(NO_GRANT + ", ".join(missing))
        # If it failed instead, the delay before its replacement would keep growing until the next grant.
        while subject in self._revoked and wanted - self._known[subject]:
            await asyncio.sleep(_RECHECK_S)
            with contextlib.suppress(NomadError):
                await self._refresh(subject, 0)
        used = sorted(wanted & self._known[subject])
        await state.save("\n".join(used).encode())
        if wanted.issubset(used):
            subject.say(f"Using the stack's grants: {', '.join(used)}")
        return Prepared(grants=used)

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        used, index = set(state.saved.decode().splitlines()), 0
        if not used:
            return
        while not (revoked := used - self._known.setdefault(subject, used)):
            try:
                index = await self._refresh(subject, index)
            except NomadError as error:
                log.warning("failed to read grants", alloc=subject.alloc.id, error=error.message)
                await asyncio.sleep(_TIMEOUT_S)
        reason = f"The grant of {', '.join(sorted(revoked))} was revoked"
        self._revoked.add(subject)
        subject.restart(reason)
        # The job chooses its own grace period, which can last for hours. The task's exit cancels this loop.
        while True:
            await asyncio.sleep(REVOKED_GRACE_S)
            subject.signal("SIGKILL", reason)

    async def _refresh(self, subject: HookedTask, index: int) -> int:
        """Wait for a change after `index`, and return the new one."""
        node_id, secret_id = self._credentials()
        options = QueryOptions(
            namespace=subject.alloc.namespace, min_index=index, wait_ns=_WAIT_S * 10**9
        )
        request = ClientSettingsRequest(node_id=node_id, secret_id=secret_id, options=options)
        reply = NodeGrants(index=0, grants=[])
        if (self._node().attributes or {}).get(GRANTS_ATTRIBUTE) != "false":
            timeout_s = _TIMEOUT_S + (_WAIT_S if index else 0)
            reply = await self._caller.call(NODE_GRANTS, request, timeout_s=timeout_s)
        self._known[subject] = granted_to(_stack(subject), reply.grants)
        return reply.index


def _stack(subject: HookedTask) -> str:
    job = subject.alloc.job
    return owning_stack(job) or ""
