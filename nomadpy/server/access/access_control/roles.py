"""ACL.*Roles: named sets of policies."""

from collections.abc import Callable

import msgspec

from nomadpy.acl.missing_permission import refusal
from nomadpy.fsm import commands
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.access.acl import Role, RolePolicy
from nomadpy.models.access.acl_requests import RoleWrite
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import acl
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.access_control.guards import (
    MAX_TEXT,
    check_links,
    check_name,
    digest,
    own_roles,
    registration,
)
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.state.engine.snapshot import Snapshot


class Roles:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = registration(services)
        register(acl.LIST_ROLES, self.list)
        register(acl.GET_ROLE, self.get)
        register(acl.GET_ROLE_BY_NAME, self.get_by_name)
        register(acl.UPSERT_ROLE, self.upsert)
        register(acl.DELETE_ROLE, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """All roles by ID, or the caller's own."""
        principal, prefix = context.principal, request.options.prefix
        own = frozenset(own_roles(principal))
        if not principal.rights.management:
            # Identical requests share a response, so visibility must be part of the key.
            request = msgspec.structs.replace(request, flags={"own": " ".join(sorted(own))})

        def is_visible(role: Role) -> bool:
            return role.id.startswith(prefix) and (principal.rights.management or role.id in own)

        def read(snapshot: Snapshot) -> Listing[Role]:
            return Listing(
                snapshot.acl_roles().where(is_visible),
                request.options,
                token=lambda role: role.id,
                row=encode,
            )

        return await self._queries.page(context, acl.LIST_ROLES, request, ("acl_roles",), read)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """One role by its ID."""
        return await self._read_role(
            context, request, lambda snapshot: snapshot.acl_role(request.id)
        )

    async def get_by_name(self, context: CallContext, request: calls.Read) -> Answer:
        """One role by its name."""
        return await self._read_role(
            context, request, lambda snapshot: snapshot.acl_role_by_name(request.id)
        )

    async def _read_role(
        self, context: CallContext, request: calls.Read, find: Callable[[Snapshot], Role | None]
    ) -> Answer:
        principal = context.principal

        def read(snapshot: Snapshot) -> Found:
            role = find(snapshot)
            if not principal.rights.management and (
                role is None or role.id not in own_roles(principal)
            ):
                raise refusal(("management",))
            if role is None:
                index = snapshot.table_index("acl_roles")
                return Found(index=index, missing="ACL role not found")
            return Found(index=role.modify_index, value=role)

        return await self._queries.answer(request.options, [("table", "acl_roles")], read)

    async def upsert(self, _: CallContext, request: RoleWrite) -> Answer:
        """Create a role, or update the one with this ID."""
        role = request.role
        problems = check_role(role)
        if problems:
            raise InvalidRequestError(f"role 0 invalid: {format_errors(problems)}")
        before = self._core.snapshot().acl_role(role.id)
        if role.id and before is None:
            raise InvalidRequestError(f"cannot find role {role.id[:MAX_TEXT]}")
        names = list(dict.fromkeys(link.name for link in role.policies or []))
        role = msgspec.structs.replace(
            role,
            id=role.id or self._core.entropy.uuid(),
            policies=[RolePolicy(name=name) for name in names],
            hash=digest([role.name, role.description, names]),
            create_index=0 if before is None else before.create_index,
        )
        applied = await commit(
            self._core,
            commands.ACLRoleUpsert(roles=[role]),
            request.options,
            ("acl_roles", role.id),
        )
        # Names are unique, and a retried request already created its role.
        return written(self._core.snapshot().acl_role_by_name(role.name), applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a role. Tokens that reference it lose it."""
        command = commands.ACLRoleDelete(ids=[request.id])
        return await commit(self._core, command, request.options, ("acl_roles", request.id))


def check_role(role: Role) -> list[str]:
    """Return a role's validation errors."""
    problems = check_name(role.name, role.description)
    if not role.policies:
        problems.append("at least one policy should be specified")
    return problems + check_links("policies", [link.name for link in role.policies or []])
