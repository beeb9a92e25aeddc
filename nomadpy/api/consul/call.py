"""A Consul API request as handlers see it, and the declaration of routes."""

import dataclasses
from collections.abc import Awaitable, Callable
from typing import Any, Literal, NamedTuple

import msgspec

from nomadpy.api.consul.callers import Identity, require_access
from nomadpy.api.consul.context import ConsulApi
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import as_struct, body_bytes, go_uint
from nomadpy.api.response import JSON, body_response
from nomadpy.hcl.durations import duration_or_none
from nomadpy.jobspec.parsing.decode import decode, load_json
from nomadpy.models import calls
from nomadpy.models.envelope import Answer, QueryOptions, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

Access = Literal["", "catalog:read", "catalog:write", "kv:read", "kv:write"]
"""What `consul.anonymous_access` must include for a caller without a token. "" is open to everyone."""

_NOT_EXECUTABLE = {"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "sandbox"}


@dataclasses.dataclass(slots=True)
class Call:
    """One request from an identified caller."""

    api: ConsulApi
    request: Request
    identity: Identity

    def name(self, missing: str = "") -> str:
        """Return the route's only path parameter. If `missing` is set, it is the error for an empty one."""
        (name,) = self.request.match_info.values() or ("",)
        if missing and not name:
            raise InvalidRequestError(missing)
        return name

    def require(self, access: Access) -> None:
        """Check anonymous access that depends on the request's body. Raises PermissionDeniedError."""
        require_access(self.api, self.identity, access)

    def query_options(self) -> QueryOptions:
        """Parse `index`, `wait`, `stale`, `consistent` and `filter`. Raises InvalidRequestError."""
        query = self.request.query
        index = go_uint(query.get("index") or "0")
        if index is None:
            raise InvalidRequestError("Invalid index")
        wait_ns = duration_or_none(query.get("wait") or "0")
        if wait_ns is None:
            raise InvalidRequestError("Invalid wait time")
        if "stale" in query and "consistent" in query:
            raise InvalidRequestError(
                "Cannot specify ?stale with ?consistent, conflicting semantics."
            )
        return QueryOptions(
            namespace=self.identity.namespace,
            token=self.identity.token,
            min_index=index,
            wait_ns=max(wait_ns, 0),
            allow_stale="stale" in query,
            filter=query.get("filter", ""),
        )

    def write_options(self) -> WriteOptions:
        """Return the caller's namespace and token."""
        return WriteOptions(namespace=self.identity.namespace, token=self.identity.token)

    async def read(
        self,
        method: Method[calls.Read, Answer],
        name: str = "",
        flags: dict[str, str] | None = None,
    ) -> Answer:
        """Call a read method with the request's query options."""
        request = calls.Read(id=name, options=self.query_options(), flags=flags or {})
        return await self.api.caller.call(method, request)

    async def body(self) -> bytes:
        """Return the request body. Raises TooLargeError above the listener's limit."""
        try:
            return await body_bytes(self.api, self.request)
        except TooLargeError as cause:
            limit = self.api.config.max_body_bytes
            raise TooLargeError(f"Request body too large, max size: {limit} bytes") from cause

    async def json(self) -> Any:
        """Return the body as plain JSON values, or None if it is empty. Raises InvalidRequestError."""
        body = await self.body()
        try:
            return load_json(body) if body.strip() else None
        except InvalidRequestError as cause:
            raise InvalidRequestError(f"Request decode failed: {cause.message}") from cause

    async def reply(self, result: Any, *, status: int = 200) -> Reply:
        """Return a JSON response. `result` is an Answer, which also sets the query headers, or any value to encode."""
        if isinstance(result, Answer):
            return await body_response(
                self.request, result.body, self.query_headers(result), status=status
            )
        return await body_response(self.request, msgspec.json.encode(result), {}, status=status)

    async def reply_raw(
        self, body: bytes, answer: Answer, *, status: int = 200, content_type: str = "text/plain"
    ) -> Reply:
        """Return user data, or an empty body, with the query headers of `answer`. Browsers will not execute it."""
        headers = self.query_headers(answer) | (_NOT_EXECUTABLE if body else {})
        return await body_response(
            self.request,
            body,
            headers,
            status=status,
            content_type=content_type,
            is_json=content_type == JSON,
        )

    def query_headers(self, answer: Answer) -> dict[str, str]:
        """Return the X-Consul-* headers of a read. A write has none."""
        if answer.last_contact_ms < 0:
            return {}
        query = self.request.query
        mode = "stale" if "stale" in query else "consistent" if "consistent" in query else "leader"
        return {
            # Clients treat an index of 0 as "do not block", and would spin.
            "X-Consul-Index": str(max(answer.index, 1)),
            "X-Consul-Knownleader": "true" if answer.known_leader else "false",
            "X-Consul-Lastcontact": str(answer.last_contact_ms),
            "X-Consul-Effective-Consistency": mode,
        }


def decode_struct[T: msgspec.Struct](raw: Any, kind: type[T]) -> T:
    """Convert JSON values by Go's rules: keys are case-insensitive, and null is the default. Raises InvalidRequestError."""
    try:
        return as_struct(decode(raw, kind), kind)
    except InvalidRequestError as cause:
        raise InvalidRequestError(f"Request decode failed: {cause.message}") from cause


class ConsulRoute(NamedTuple):
    """An entry in a module's ROUTES. `methods` is space-separated, and `path` uses the syntax of routing.Router.

    `parameters` are the query parameters that it supports, besides those of every route. Any other is rejected by name.
    A route that lists `dc` interprets it; the others serve the whole region under the name of any of its datacenters.
    """

    methods: str
    path: str
    handler: Callable[[Call], Awaitable[Reply]]
    access: Access
    parameters: tuple[str, ...] = ()
