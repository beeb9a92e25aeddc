"""The audit log of this agent's HTTP API.

Each request produces two JSON lines: one before it is handled and one before the response is sent. Events omit the query
string, the body and the token.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Any, Literal, Protocol

import msgspec
from aiohttp import web

from nomadpy.acl.compiled import glob_matches
from nomadpy.acl.principal import Principal
from nomadpy.api.errors import text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.models.gotime import from_ns
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

Stage = Literal["OperationReceived", "OperationComplete"]
Answer = web.StreamResponse | Reply
Caller = tuple[str, str]
"""A request's token and namespace."""

IDENTIFY_S = 1.0
"""Without servers, a token cannot be looked up, and the agent's own routes must still respond."""
_SECRET_READS = re.compile(
    r"/v1/(var/|acl/token/(?!self)|client/fs/(cat|readat|stream)/|operator/(snapshot|keyring))|.*/(exec|action|recovery[^/]*)$"
)


class Sink(Protocol):
    """A destination for audit events."""

    def write(self, line: bytes) -> None:
        """Append a line. Raises OSError."""
        ...

    def close(self) -> None:
        """Release the destination."""
        ...


class Filter(msgspec.Struct, frozen=True):
    """Excludes the events that match all three lists. Endpoints are globs, and `*` in the other lists matches anything."""

    endpoints: tuple[str, ...]
    stages: tuple[str, ...]
    operations: tuple[str, ...]

    def matches(self, endpoint: str, stage: Stage, operation: str) -> bool:
        """Whether an event is excluded."""
        return (
            _matches_name(self.stages, stage)
            and _matches_name(self.operations, operation)
            and any(glob_matches(pattern, endpoint) for pattern in self.endpoints)
        )


class AuditLog:
    """Writes an agent's audit events."""

    def __init__(
        self,
        sink: Sink | None,
        filters: tuple[Filter, ...],
        who: Callable[[str], Awaitable[Principal | None]],
        *,
        address: str,
        enforced: bool,
        clock: Clock,
        entropy: Entropy,
        all_reads: bool = True,
    ) -> None:
        """who: identifies a token's owner, or raises NomadError. address: this agent's API address.

        sink: None records nothing until `reconfigure`.
        enforced: fail a request whose events cannot be written. Otherwise, the loss is only logged.
        all_reads: also record the GET requests that return no secret.
        """
        self._sink = sink
        self._filters = filters
        self._identify = who
        self._address = address
        self._enforced = enforced
        self._clock = clock
        self._entropy = entropy
        self._all_reads = all_reads
        self._is_failing = False

    def reconfigure(self, sink: Sink | None, *, enforced: bool, all_reads: bool) -> None:
        """Replace these arguments of the constructor, and close the previous sink."""
        previous, self._sink = self._sink, sink
        self._enforced = enforced
        self._all_reads = all_reads
        if previous is not None:
            previous.close()

    def covers(self, request: Request) -> bool:
        """Whether a request may need events."""
        return self._sink is not None and (
            self._all_reads
            or request.method not in ("GET", "HEAD")
            or _SECRET_READS.match(request.path) is not None
        )

    async def around(
        self, request: Request, peer: object, caller: Caller, serve: Callable[[], Awaitable[Answer]]
    ) -> Answer:
        """Serve a request between its two events. peer: the socket's peer name."""
        endpoint, operation = request.rel_url.raw_path, request.method
        stages: tuple[Stage, ...] = ("OperationReceived", "OperationComplete")
        selected = stages
        if self._filters:
            selected = tuple(
                stage for stage in stages if not self._is_excluded(endpoint, stage, operation)
            )
        if not selected:
            return await serve()
        event = await self._event(request, peer, caller)
        if stages[0] in selected and not self._write(event, stages[0]):
            return _failed("the request was not processed")
        reply = await serve()
        response = {"status_code": reply.status}
        if stages[1] in selected and not self._write({**event, "response": response}, stages[1]):
            is_sent = isinstance(reply, web.StreamResponse) and reply.prepared
            return reply if is_sent else _failed("the request was processed")
        return reply

    def _is_excluded(self, endpoint: str, stage: Stage, operation: str) -> bool:
        return any(rule.matches(endpoint, stage, operation) for rule in self._filters)

    async def _event(self, request: Request, peer: object, caller: Caller) -> dict[str, Any]:
        identity = self._entropy.uuid()
        token, namespace = caller
        return {
            "id": identity,
            "type": "audit",
            "version": 1,
            "auth": await self._auth(token),
            "request": {
                "id": identity,
                "operation": request.method,
                "endpoint": request.rel_url.raw_path,
                "namespace": {"id": namespace},
                "request_meta": {
                    "remote_address": f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "unix",
                    "user_agent": request.headers.get("User-Agent", ""),
                },
                "node_meta": {"ip": self._address},
            },
        }

    async def _auth(self, token: str) -> dict[str, Any] | None:
        try:
            async with asyncio.timeout(IDENTIFY_S):
                principal = await self._identify(token)
        except NomadError, TimeoutError:
            return None
        if principal is None or principal.kind == "open":
            return None
        held = principal.token
        return {
            "accessor_id": principal.accessor_id,
            "name": principal.name,
            "global": held is not None and held.is_global,
        }

    def _write(self, event: dict[str, Any], stage: Stage) -> bool:
        """Write an event, and return whether the request may continue."""
        if self._sink is None:
            return True  # The log was turned off during the request.
        now = from_ns(self._clock.now_ns())
        payload = {**event, "stage": stage, "timestamp": now}
        record = {"created_at": now, "event_type": "audit", "payload": payload}
        try:
            self._sink.write(msgspec.json.encode(record) + b"\n")
        except OSError as error:
            if self._enforced or not self._is_failing:
                log.error("failed to write audit event", error=str(error), enforced=self._enforced)
            self._is_failing = True
            return not self._enforced
        self._is_failing = False
        return True


def _failed(detail: str) -> Reply:
    text = f"this agent cannot write its audit log, which its configuration requires; {detail}"
    return text_response(500, text)


def _matches_name(names: tuple[str, ...], name: str) -> bool:
    return "*" in names or name in names
