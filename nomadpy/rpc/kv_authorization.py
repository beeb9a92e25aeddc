"""The authorization rules for KV writes and sessions. Pure; see authorization.py."""

import msgspec

from nomadpy.acl.missing_permission import key_refusal
from nomadpy.acl.permissions import Rights
from nomadpy.models import calls
from nomadpy.models.consul.kv import WRITING_VERBS, KVOperation
from nomadpy.rpc.authorization import Needs, Objects, namespace_of


def of_read_keys(
    _needs: Needs, rights: Rights, request: calls.Read, _objects: Objects
) -> calls.Read:
    """Check one key. For a prefix, the handler omits the keys that the caller may not see."""
    namespace = namespace_of(request)
    if "keys" in request.flags or "recurse" in request.flags:
        capability = "list" if "keys" in request.flags else "read"
        if not rights.allows_some_key(namespace, capability):
            raise key_refusal(capability, namespace, f"{request.id}*")
    elif not rights.allows_key(namespace, request.id, "read"):
        raise key_refusal("read", namespace, request.id)
    return request


def of_written_key(
    _needs: Needs, rights: Rights, request: calls.KVWrite, _objects: Objects
) -> calls.KVWrite:
    """Check the key, or every key that a recursive delete could remove."""
    _require(rights, namespace_of(request), request.operation)
    return request


def of_transaction(
    _needs: Needs, rights: Rights, request: calls.KVTransaction, _objects: Objects
) -> calls.KVTransaction:
    """Check every operation."""
    for operation in request.operations:
        _require(rights, namespace_of(request), operation)
    return request


def of_read_sessions[Q: msgspec.Struct](
    _needs: Needs, rights: Rights, request: Q, _objects: Objects
) -> Q:
    """Anyone who can read a key in the namespace can read its sessions."""
    return _require_some_key(rights, request, "read")


def of_written_session[Q: msgspec.Struct](
    _needs: Needs, rights: Rights, request: Q, _objects: Objects
) -> Q:
    """Anyone who can write a key in the namespace can have sessions there."""
    return _require_some_key(rights, request, "write")


def _require_some_key[Q: msgspec.Struct](permissions: Rights, request: Q, capability: str) -> Q:
    if not permissions.allows_some_key(namespace_of(request), capability):
        raise key_refusal(capability, namespace_of(request), "*")
    return request


def _require(permissions: Rights, namespace: str, operation: KVOperation) -> None:
    key = operation.key
    if operation.verb == "delete-tree":
        if not permissions.allows_key_tree(namespace, key, "write"):
            raise key_refusal("write", namespace, f"{key}*")
    elif operation.verb == "get-tree":
        if not permissions.allows_some_key(namespace, "read"):
            raise key_refusal("read", namespace, f"{key}*")
    else:
        capability = "write" if operation.verb in WRITING_VERBS else "read"
        if not permissions.allows_key(namespace, key, capability):
            raise key_refusal(capability, namespace, key)
