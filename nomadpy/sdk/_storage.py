"""Read and write variables and KV entries. An index of 0 means that the object does not exist."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from nomadpy.models.access.variable import Variable
from nomadpy.models.consul.kv import KVPair
from nomadpy.runtime.errors import ConflictError, DefiniteError, NotFoundError
from nomadpy.sdk._transport import Transport, decode


def variable_path(path: str) -> str:
    """Return a variable's route."""
    return f"/v1/var/{quote(path)}"


def read_variable(transport: Transport, path: str) -> Variable:
    """Return a variable, or an empty one."""
    try:
        return transport.read(Variable, variable_path(path))
    except NotFoundError:
        return Variable()


def write_variable(
    transport: Transport, path: str, items: Mapping[str, str] | None, index: int | None = None
) -> None:
    """Replace a variable's items, or delete it for None. Raises ConflictError."""
    method, body = ("DELETE", None) if items is None else ("PUT", {"Items": dict(items)})
    if transport.write(method, variable_path(path), body, {"cas": index}).status == 409:
        cause = "is locked" if index is None else "is locked, or has changed since it was read"
        raise ConflictError(f'Variable "{path}" {cause}. Nothing was written.')


def read_key(transport: Transport, key: str) -> tuple[bytes | None, KVPair]:
    """Return a key's value, or None if it does not exist, and its metadata."""
    try:
        entry = transport.read(KVPair, "/v1/kv/entry", {"key": key})
    except NotFoundError:
        return None, KVPair()
    return entry.value or b"", entry


def write_key(
    transport: Transport, key: str, value: bytes | str | None, previous: KVPair | None = None
) -> None:
    """Set a key, or delete it for None. Raises ConflictError if it has changed since `previous`."""
    operation: dict[str, object] = {
        "Verb": "delete" if value is None else "set",
        "Key": key,
        "Value": value.encode() if isinstance(value, str) else value,
    }
    if previous is not None:
        verb = "delete-cas" if value is None else "cas"
        operation |= {"Verb": verb, "Index": previous.modify_index, "Flags": previous.flags}
    response = transport.write("PUT", "/v1/kv/txn", [{"KV": operation}])
    if failures := decode(response, dict[str, Any])["Errors"]:
        cause = failures[0]["What"]
        kind = ConflictError if cause.endswith("index is stale") else DefiniteError
        raise kind(f"Nothing was written: {cause}")
