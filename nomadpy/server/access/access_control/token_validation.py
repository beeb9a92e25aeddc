"""Validate ACL tokens and convert between their request, stored and response forms. Pure."""

from typing import Any

from nomadpy.hcl.durations import format_duration
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.access.acl import ANONYMOUS, MANAGEMENT, OneTimeToken, Token
from nomadpy.models.access.acl_requests import (
    ACLToken,
    ACLTokenListStub,
    ACLTokenRoleLink,
    ShownOneTimeToken,
    ShownToken,
)
from nomadpy.models.gotime import from_ns, to_ns
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.access_control.guards import MAX_TEXT, check_links, digest
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.state.engine.snapshot import Snapshot

ANONYMOUS_TOKEN = ShownToken(
    accessor_id=ANONYMOUS, name="Anonymous Token", type="client", policies=[ANONYMOUS]
)
"""The token shown to anonymous callers."""


def stored_token(
    wanted: ACLToken,
    snapshot: Snapshot,
    settings: ServerSettings,
    *,
    accessor_id: str,
    secret_id: str,
    now_ns: int,
) -> Token:
    """Build the token that a request describes. `secret_id` and `now_ns` apply only to new tokens.

    Raises InvalidRequestError listing all validation errors, or naming a missing role.
    """
    before = snapshot.acl_token(accessor_id)
    expires_ns = _parse_time(wanted.expiration_time)
    if before is None:
        if not expires_ns and wanted.expiration_ttl:
            expires_ns = now_ns + wanted.expiration_ttl
        problems = _expiry_errors(wanted.expiration_ttl, expires_ns, now_ns, settings)
    else:
        if wanted.expiration_ttl == before.ttl != 0:
            # Terraform repeats the TTL and omits the time.
            expires_ns = expires_ns or before.expires_ns
        problems = _update_errors(wanted, expires_ns, before)
    problems = _link_errors(wanted) + problems
    if problems:
        raise InvalidRequestError(f"token 0 invalid: {format_errors(problems)}")
    policies, roles = list(dict.fromkeys(wanted.policies or [])), _role_ids(wanted, snapshot)
    return Token(
        accessor_id=accessor_id,
        secret_id=secret_id,
        type="management" if wanted.type == MANAGEMENT else "client",
        name=wanted.name,
        policies=policies,
        roles=roles,
        is_global=wanted.is_global,
        create_time=now_ns,
        expires_ns=expires_ns,
        ttl=wanted.expiration_ttl,
        hash=digest([wanted.name, wanted.type, policies, wanted.is_global, roles]),
        create_index=0 if before is None else before.create_index,
    )


def shown_token(snapshot: Snapshot, token: Token) -> ShownToken:
    """Return the full token, including its secret."""
    return ShownToken(
        **_api_fields(snapshot, token),
        secret_id=token.secret_id,
        expiration_ttl=format_duration(token.ttl) if token.ttl else "",
    )


def token_stub(snapshot: Snapshot, token: Token) -> ACLTokenListStub:
    """Return the token's list stub, without the secret."""
    return ACLTokenListStub(**_api_fields(snapshot, token))


def shown_one_time_token(token: OneTimeToken) -> ShownOneTimeToken:
    """Return a one-time token in API form."""
    return ShownOneTimeToken(
        one_time_secret_id=token.one_time_secret_id,
        accessor_id=token.accessor_id,
        expires_at=from_ns(token.expires_ns),
        create_index=token.create_index,
        modify_index=token.modify_index,
    )


def _api_fields(snapshot: Snapshot, token: Token) -> dict[str, Any]:
    # Omit deleted roles.
    roles = [role for role in map(snapshot.acl_role, token.roles) if role is not None]
    return {
        "accessor_id": token.accessor_id,
        "name": token.name,
        "type": token.type,
        "policies": token.policies or None,
        "roles": [ACLTokenRoleLink(id=role.id, name=role.name) for role in roles] or None,
        "is_global": token.is_global,
        "hash": token.hash,
        "create_time": from_ns(token.create_time),
        "expiration_time": from_ns(token.expires_ns) if token.expires_ns else None,
        "create_index": token.create_index,
        "modify_index": token.modify_index,
    }


def _link_errors(requested: ACLToken) -> list[str]:
    """Validate the name, and the policies and roles allowed for the token type."""
    problems = ["token name too long"] if len(requested.name) > MAX_TEXT else []
    policies, roles = requested.policies or [], requested.roles or []
    if requested.type == MANAGEMENT:
        if policies or roles:
            problems.append("management token cannot be associated with policies or roles")
    elif requested.type != "client":
        problems.append("token type must be client or management")
    elif not policies and not roles:
        problems.append("client token missing policies or roles")
    problems += check_links("policies", policies)
    return problems + check_links("roles", [link.id or link.name for link in roles])


def _expiry_errors(
    ttl: int, expires_ns: int, created_ns: int, settings: ServerSettings
) -> list[str]:
    problems: list[str] = []
    if ttl < 0:
        problems.append(f"token expiration TTL '{format_duration(ttl)}' should not be negative")
    if not expires_ns:
        return problems
    lifetime_ns = expires_ns - created_ns
    min_ttl_ns, max_ttl_ns = (
        int(s * 1e9) for s in (settings.token_min_ttl_s, settings.token_max_ttl_s)
    )
    if lifetime_ns < 0:
        problems.append("expiration time cannot be before create time")
    if not min_ttl_ns <= lifetime_ns <= max_ttl_ns:
        bound = f"more than {format_duration(max_ttl_ns)}" if lifetime_ns > max_ttl_ns else None
        bound = bound or f"less than {format_duration(min_ttl_ns)}"
        problems.append(
            f"expiration time cannot be {bound} in the future (was {format_duration(lifetime_ns)})"
        )
    return problems


def _update_errors(requested: ACLToken, expires_ns: int, before: Token) -> list[str]:
    """Validate that an update leaves the immutable fields unchanged."""
    unchanged = {
        "cannot toggle global mode": requested.is_global == before.is_global,
        "cannot update expiration TTL": requested.expiration_ttl == before.ttl,
        "cannot update expiration time": expires_ns == before.expires_ns,
    }
    return [problem for problem, is_valid in unchanged.items() if not is_valid]


def _role_ids(requested: ACLToken, snapshot: Snapshot) -> list[str]:
    ids: list[str] = []
    for link in requested.roles or []:
        role = snapshot.acl_role(link.id) if link.id else snapshot.acl_role_by_name(link.name)
        if role is None:
            raise InvalidRequestError(f"cannot find role {link.id or link.name}")
        ids.append(role.id)
    return list(dict.fromkeys(ids))


def _parse_time(text: str | None) -> int:
    try:
        return to_ns(text or "")
    except (ValueError, TypeError, OverflowError) as cause:
        raise InvalidRequestError(
            f'ExpirationTime "{str(text)[:MAX_TEXT]}" is not a valid timestamp; use a format like '
            "2026-12-31T18:00:00Z"
        ) from cause
