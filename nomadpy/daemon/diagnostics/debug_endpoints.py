"""Serve debugging endpoints for this process: host details and profiles.

Without ACLs, these require `enable_debug`, as in Nomad. With ACLs they require agent:write, or
agent:read plus `enable_debug` for host details.
"""

import asyncio
import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from nomadpy.daemon.diagnostics.agent_self import without_secrets
from nomadpy.daemon.diagnostics.host_facts import host_data
from nomadpy.models.calls import Inspect
from nomadpy.models.cluster.agent import HostDataResponse
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import inspection
from nomadpy.runtime.errors import (
    DeadlineError,
    NotFoundError,
    PermissionDeniedError,
    UnsupportedError,
)
from nomadpy.runtime.stack_dump import all_stacks
from nomadpy.server.server_routing import routed_to_server

if TYPE_CHECKING:
    from nomadpy.server.server import Server

HOST_TIMEOUT_S = 20.0
"""An unresponsive file system would otherwise block the whole disk scan."""

_GO_PROFILES = frozenset("allocs block heap mutex profile threadcreate trace".split())


def profile(name: str) -> bytes:
    """A profile as text: `cmdline` or `goroutine`. Raises UnsupportedError and NotFoundError for others. Call it on the loop."""
    if name == "cmdline":
        return "\0".join(shown_arguments(sys.argv)).encode("utf-8", "replace")
    if name == "goroutine":
        return all_stacks(asyncio.get_running_loop()).encode("utf-8", "replace")
    if name in _GO_PROFILES:
        raise UnsupportedError(
            f"pprof profile {name!r} is not available because the agent is written in Python; use "
            f"`goroutine` for stack traces, or profile PID {os.getpid()} with py-spy"
        )
    raise NotFoundError(f"Pprof profile not found profile: {name}")


def shown_arguments(arguments: list[str]) -> list[str]:
    """The command line without the values of flags that hold secrets."""
    redacted: list[str] = []
    flag = ""
    for argument in arguments:
        name, equals, value = argument.partition("=")
        if argument.startswith("-"):
            redacted.append(f"{name}={without_secrets(value, name)}" if equals else argument)
            flag = "" if equals else argument
        else:
            redacted.append(without_secrets(argument, flag))
            flag = ""
    return redacted


class Inspection:
    """The handlers of one process."""

    def __init__(self, dispatcher: Dispatcher, *, debug: bool) -> None:
        """dispatcher: the server's or the client's. debug: the enable_debug setting."""
        self._dispatcher = dispatcher
        self._debug = debug

    def serve_node(self, node_id: Callable[[], str]) -> None:
        """Register the handlers for this process's client."""

        async def host(context: CallContext, _: Inspect) -> Answer:
            return await self._host(context, node_id())

        self._dispatcher.register(inspection.NODE_HOST, host)
        self._dispatcher.register(inspection.NODE_PROFILE, self._profile)

    def serve_server(self, server: Server) -> None:
        """Register the handlers for this process's server, forwarding requests for other servers."""

        async def host(context: CallContext, _: Inspect) -> Answer:
            return await self._host(context, server.settings.member_name)

        for method, handler in ((inspection.HOST, host), (inspection.PROFILE, self._profile)):
            server.router.register(method, routed_to_server(server, method, handler))

    async def _host(self, context: CallContext, agent_id: str) -> Answer:
        self._require(context)
        try:
            async with asyncio.timeout(HOST_TIMEOUT_S):
                details = await asyncio.to_thread(host_data)
        except TimeoutError as cause:
            raise DeadlineError(
                f"the file systems on {agent_id} did not respond within {HOST_TIMEOUT_S:g} seconds"
            ) from cause
        body = msgspec.json.encode(HostDataResponse(agent_id=agent_id, host_data=details))
        return Answer(body=body)

    async def _profile(self, context: CallContext, request: Inspect) -> Answer:
        self._require(context)
        return Answer(body=profile(request.profile))

    def _require(self, context: CallContext) -> None:
        if self._debug:
            return
        guard = self._dispatcher.guard
        if guard is None or not guard.required:
            raise PermissionDeniedError(
                "Permission denied: when ACLs are disabled, this requires `enable_debug = true` "
                "in the agent's configuration"
            )
        if not context.principal.rights.allows("agent:write"):
            raise PermissionDeniedError
