"""Check KV and session requests against their limits. Where Consul has the same limit, the message is Consul's."""

from collections.abc import Sequence

from nomadpy.hcl.durations import parse_duration
from nomadpy.models import calls
from nomadpy.models.consul import sessions
from nomadpy.models.consul.kv import (
    MAX_KEY_BYTES,
    MAX_TXN_OPERATIONS,
    MAX_UINT64,
    MAX_VALUE_BYTES,
    TREE_VERBS,
    KVOperation,
)
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

SESSION_ID_LENGTH = 36


def check_key(key: str, *, is_prefix: bool) -> None:
    """Raise InvalidRequestError unless this is a valid key or prefix."""
    if not key and not is_prefix:
        raise InvalidRequestError("Must provide key")
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise InvalidRequestError("keys must be valid UTF-8") from None
    if size > MAX_KEY_BYTES:
        raise InvalidRequestError(f"the key is {size} bytes long; the limit is {MAX_KEY_BYTES}")
    if "\0" in key:
        raise InvalidRequestError("keys cannot contain a NUL character")


def check_operation(operation: KVOperation) -> None:
    """Raise InvalidRequestError or TooLargeError for an invalid operation."""
    check_key(operation.key, is_prefix=operation.verb in TREE_VERBS)
    if len(operation.value) > MAX_VALUE_BYTES:
        raise TooLargeError(
            f'Value for key "{operation.key}" is too large '
            f"({len(operation.value)} > {MAX_VALUE_BYTES} bytes)"
        )
    if not (0 <= operation.flags <= MAX_UINT64 and 0 <= operation.index <= MAX_UINT64):
        raise InvalidRequestError(f"flags and indexes must be between 0 and {MAX_UINT64}")
    if len(operation.session) > SESSION_ID_LENGTH or (
        operation.verb == "lock" and operation.session
    ):
        check_session_id(operation.session)


def check_transaction_size(operations: Sequence[KVOperation]) -> None:
    """Raise TooLargeError if a transaction has too many operations or too much data."""
    if len(operations) > MAX_TXN_OPERATIONS:
        raise TooLargeError(
            f"Transaction contains too many operations ({len(operations)} > {MAX_TXN_OPERATIONS})"
        )
    size = sum(len(operation.value) for operation in operations)
    if size > MAX_VALUE_BYTES:
        raise TooLargeError(
            f"Cumulative size of key data is too large ({size} > {MAX_VALUE_BYTES} bytes)"
        )


def check_session_id(session_id: str) -> None:
    """Raise InvalidRequestError for an ID that is not a UUID's length."""
    if len(session_id) != SESSION_ID_LENGTH:
        raise _invalid("failed session lookup: index error: UUID must be 36 characters")


def session_of(request: calls.SessionCreate, session_id: str, namespace: str) -> sessions.Session:
    """Validate a request, and return its session without a node. Raises InvalidRequestError."""
    checks = (*request.checks, *request.node_checks, *request.service_checks)
    texts = (request.name, request.node, request.behavior, request.ttl, *checks)
    if len(checks) > sessions.MAX_CHECKS or max(map(len, texts)) > sessions.MAX_NAME_LENGTH:
        raise InvalidRequestError(
            f"a session can have up to {sessions.MAX_CHECKS} checks, and names of up to "
            f"{sessions.MAX_NAME_LENGTH} characters"
        )
    if request.behavior not in ("", "release", "delete"):
        raise _invalid(f"Invalid Behavior setting '{request.behavior}'")
    return sessions.Session(
        id=session_id,
        namespace=namespace,
        name=request.name,
        lock_delay_ns=request.lock_delay_ns,
        behavior="delete" if request.behavior == "delete" else "release",
        ttl=request.ttl,
        ttl_ns=_ttl_ns(request.ttl),
        checks=request.checks,
        node_checks=request.node_checks,
        service_checks=request.service_checks,
    )


def _ttl_ns(text: str) -> int:
    try:
        ttl_ns = parse_duration(text) if text else 0
    except ValueError as error:
        raise _invalid(f"Session TTL '{text}' invalid: {error}") from error
    if ttl_ns and not sessions.MIN_TTL_NS <= ttl_ns <= sessions.MAX_TTL_NS:
        raise _invalid(f"Invalid Session TTL '{ttl_ns}', must be between [10s=24h0m0s]")
    return ttl_ns


def _invalid(message: str) -> InvalidRequestError:
    # Consul returns 500 for these, and clients such as Patroni depend on the status and the text.
    return InvalidRequestError(message, status=500)
