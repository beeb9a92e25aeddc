"""Parse Consul's transaction and session bodies, which our own API accepts too."""

import base64
import binascii
from typing import Any, get_args

from nomadpy.api.bodies import SessionRequest
from nomadpy.hcl.durations import go_quote, parse_duration
from nomadpy.models import calls
from nomadpy.models.consul.kv import MAX_TXN_OPERATIONS, MAX_UINT64, KVOperation, Verb
from nomadpy.models.consul.sessions import DEFAULT_LOCK_DELAY_NS, NODE_CHECK
from nomadpy.models.envelope import WriteOptions
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

_MAX_DELAY_IN_SECONDS = 1000
"""Consul reads a smaller LockDelay as seconds, and a larger one as nanoseconds."""


class UnknownVerbError(InvalidRequestError):
    """Consul reports this as a failure of the operation in the detail `position`."""

    code = "kv-unknown-verb"


def session_call(body: SessionRequest, own_node: str, options: WriteOptions) -> calls.SessionCreate:
    """Apply Consul's defaults: the session belongs to this agent's node, and ends if that fails."""
    node_checks, checks = body.node_checks, body.checks
    if node_checks is None:
        node_checks = [] if checks == [] else [NODE_CHECK]
    if checks == node_checks:
        checks = None
    return calls.SessionCreate(
        name=body.name,
        node=body.node or own_node,
        lock_delay_ns=_lock_delay_ns(body.lock_delay),
        behavior=body.behavior,
        ttl=body.ttl,
        checks=tuple(checks or ()),
        node_checks=tuple(node_checks),
        service_checks=tuple(check.id for check in body.service_checks or ()),
        options=options,
    )


def _lock_delay_ns(value: Any) -> int:
    if value is None:
        return DEFAULT_LOCK_DELAY_NS
    if isinstance(value, str):
        try:
            return parse_duration(value)
        except ValueError as error:
            raise InvalidRequestError(f"Request decode failed: {error}") from error
    if type(value) in (int, float) and abs(value) < 2**63:
        number = max(0, int(value))
        return number * 1_000_000_000 if number < _MAX_DELAY_IN_SECONDS else number
    raise InvalidRequestError('Request decode failed: LockDelay must be a duration, such as "15s"')


def operations_of(items: Any) -> list[KVOperation]:
    """Parse a transaction's JSON. Raises InvalidRequestError or TooLargeError."""
    if not isinstance(items, list):
        raise _malformed("expected an array of operations")
    if len(items) > MAX_TXN_OPERATIONS:
        raise TooLargeError(
            f"Transaction contains too many operations ({len(items)} > {MAX_TXN_OPERATIONS})"
        )
    return [_operation(position, item) for position, item in enumerate(items)]


def _operation(position: int, item: Any) -> KVOperation:
    kinds = _fields(item)
    for kind in ("node", "service", "check"):
        if kind in kinds:
            raise InvalidRequestError(
                f"{kind.title()} operations are not supported in transactions; use /v1/catalog"
            )
    if "kv" not in kinds:
        raise _malformed('every operation needs a "KV" object')
    fields = _fields(kinds["kv"])
    if _text(fields, "namespace") not in ("", "default"):
        raise InvalidRequestError("Namespace is not supported in an operation; use ?ns=")
    verb: Any = _text(fields, "verb")
    if verb not in get_args(Verb):
        raise UnknownVerbError(f"unknown KV verb {go_quote(verb[:64])}", position=position)
    try:
        value = base64.b64decode(_text(fields, "value").replace("\n", ""), validate=True)
    except binascii.Error, ValueError:
        raise _malformed("illegal base64 data in Value") from None
    return KVOperation(
        verb=verb,
        key=_text(fields, "key"),
        value=value,
        flags=_number(fields, "flags"),
        index=_number(fields, "index"),
        session=_text(fields, "session"),
    )


def _fields(value: Any) -> dict[str, Any]:
    """Return an object's fields as Go reads them: case-insensitive, and null is absent."""
    if not isinstance(value, dict):
        raise _malformed("an operation must be an object")
    return {name.lower(): field for name, field in value.items() if field is not None}


def _text(fields: dict[str, Any], name: str) -> str:
    value = fields.get(name, "")
    if not isinstance(value, str):
        raise _malformed(f"{name.title()} must be a string")
    return value


def _number(fields: dict[str, Any], name: str) -> int:
    value = fields.get(name, 0)
    if type(value) is not int or not 0 <= value <= MAX_UINT64:
        raise _malformed(f"{name.title()} must be an unsigned 64-bit integer")
    return value


def _malformed(problem: str) -> InvalidRequestError:
    return InvalidRequestError(f"Failed to parse body: {problem}")
