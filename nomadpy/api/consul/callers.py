"""Identify the caller of a Consul API request, and enforce what the servers cannot.

The servers authorize tokens when ACLs are enabled. The listener additionally limits anonymous callers and, without ACLs, confines
tasks to their namespace. This matters because the port has no TLS, so client certificates do not protect it. A source address
never identifies a caller.
"""

import base64
import functools
from typing import NamedTuple

import msgspec
from aiohttp import hdrs
from multidict import istr

from nomadpy.acl.missing_permission import MAX_PLACE
from nomadpy.api.consul.context import ConsulApi
from nomadpy.api.messages import Request
from nomadpy.models.calls import AccessRequest
from nomadpy.models.envelope import ALL_NAMESPACES, DEFAULT_NAMESPACE
from nomadpy.models.network.addresses import is_host_local
from nomadpy.rpc.methods.access import IDENTIFY
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError

MAX_TOKEN_LENGTH = 8192

_TOKEN = istr("X-Consul-Token")
_NAMESPACE = istr("X-Consul-Namespace")
_ANONYMOUS_TOKEN = "anonymous"  # noqa: S105 - Consul's name for no token


class Identity(NamedTuple):
    """A request's caller. `token` is what the servers receive, and `namespace` is where names and keys resolve.

    `has_acls` means that the servers enforce the token's permissions. `remote` is the IP address of an anonymous writer.
    """

    token: str
    namespace: str
    is_anonymous: bool = False
    has_acls: bool = False
    remote: str = ""


def token_of(request: Request) -> str:
    """Return the token from `?token=`, X-Consul-Token or a bearer header, in Consul's order of precedence."""
    token = request.query.get("token") or request.headers.get(_TOKEN)
    if not token:
        scheme, _, value = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
        token = value if scheme.lower() == "bearer" else ""
    token = token.strip()
    return "" if token == _ANONYMOUS_TOKEN else token


async def identify(api: ConsulApi, request: Request) -> Identity:
    """Return the caller. Raises PermissionDeniedError for an unknown token, or a task outside its namespace."""
    requested = _requested_namespace(request)
    token, workload = token_of(request), api.workload
    if token and await _is_acl_token(api, token):
        caller_namespace = _namespace_claim(token) or (
            workload.namespace if workload else DEFAULT_NAMESPACE
        )
        return Identity(token, requested or caller_namespace, has_acls=True)
    if workload is not None:
        token, caller_namespace = await workload.token(), workload.namespace
    elif token and await _is_workload_identity(api, token):
        caller_namespace = _namespace_claim(token)
    else:
        remote = getattr(request, "remote", None) or ""
        return Identity("", requested or DEFAULT_NAMESPACE, is_anonymous=True, remote=remote)
    has_acls = await _is_acl_token(api, token)
    if requested not in ("", caller_namespace) and not has_acls:
        raise PermissionDeniedError(
            f'Permission denied: without ACLs, a task can only use its own namespace "{caller_namespace}"'
        )
    return Identity(token, requested or caller_namespace, has_acls=has_acls)


def require_access(api: ConsulApi, identity: Identity, access: str) -> None:
    """Raise PermissionDeniedError if the caller is anonymous and `consul.anonymous_access` does not include `access`."""
    if not (identity.is_anonymous and access):
        return
    is_foreign_write = (
        api.settings.writes_only_locally
        and access.endswith(":write")
        and bool(identity.remote)
        and not is_host_local(identity.remote)
    )
    if is_foreign_write or access not in api.settings.anonymous:
        raise PermissionDeniedError(
            f'Permission denied: anonymous callers lack "{access}"; send an ACL token or a workload identity, '
            "run the task in bridge mode, or add it to consul.anonymous_access in the agent's configuration"
        )


def anonymous_catalog_denial(namespace: str) -> PermissionDeniedError:
    """Name the narrowest rule. The servers require `read-job`, which would expose every job specification."""
    return PermissionDeniedError(
        f"Permission denied: anonymous callers cannot read the catalog of namespace {namespace[:MAX_PLACE]!a}; "
        'send an ACL token or a workload identity, or add service "*" { policy = "read" } to the "anonymous" ACL policy'
    )


async def _is_acl_token(api: ConsulApi, token: str) -> bool:
    """Return whether the servers enforce this token's permissions. Without ACLs, any string would pass for a token."""
    if api.guard is None or not api.guard.required:
        return False
    principal = await api.guard.who(token) if _is_plausible(token) else None
    if principal is None:
        raise PermissionDeniedError("ACL not found")
    return principal.kind != "open"


async def _is_workload_identity(api: ConsulApi, token: str) -> bool:
    """Verify a token in a cluster without ACLs."""
    if token.count(".") != 2 or not _is_plausible(token):
        return False
    reply = await api.caller.call(IDENTIFY, AccessRequest(token=token, without_acls=True))
    return reply.found and reply.kind == "workload"


def _is_plausible(token: str) -> bool:
    return token.isascii() and len(token) <= MAX_TOKEN_LENGTH


def _requested_namespace(request: Request) -> str:
    namespace = request.query.get("ns") or request.headers.get(_NAMESPACE, "")
    if namespace == ALL_NAMESPACES or not namespace.isascii():
        raise InvalidRequestError(f"Invalid namespace {namespace!a}: name a single namespace")
    return namespace


class _Claims(msgspec.Struct):
    nomad_namespace: str = ""


@functools.lru_cache(maxsize=1024)
def _namespace_claim(token: str) -> str:
    """Return the namespace of an already verified workload identity, or "" for any other token."""
    if token.count(".") != 2:
        return ""
    payload = base64.urlsafe_b64decode(token.split(".")[1] + "==")
    return msgspec.json.decode(payload, type=_Claims).nomad_namespace
