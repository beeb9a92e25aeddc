"""Namespace.*: manage namespaces."""

import base64
import hashlib
import re

import msgspec

from nomadpy.fsm import commands
from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.access.namespace import (
    EVERYONE,
    ClaimRules,
    Namespace,
    Team,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.host_ports import port_range
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import namespaces
from nomadpy.runtime.errors import ValidationError
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.visibility import visible_namespaces
from nomadpy.state.engine.snapshot import Snapshot

MAX_DESCRIPTION = 256
MAX_CLAIM_RULES = 1000
MAX_SHARED_WITH = 1000
_MIN_PROCESSES, _MAX_PROCESSES = 16, 2**22
_HOST_PATTERN = re.compile(r"[a-zA-Z0-9*._-]{0,252}[a-zA-Z0-9*]")
_NAME = re.compile(r"^[a-zA-Z0-9-]{1,128}$")


class Namespaces:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = services.router.register
        register(namespaces.LIST, self.list)
        register(namespaces.GET, self.get)
        register(namespaces.UPSERT, self.upsert)
        register(namespaces.DELETE, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List the namespaces in which the caller has any capability, by name."""
        prefix = request.options.prefix

        def read(snapshot: Snapshot) -> Listing[Namespace]:
            spaces = visible_namespaces(context, snapshot.namespaces()).where(
                lambda space: space.name.startswith(prefix)
            )
            return Listing(spaces, request.options, token=lambda space: space.name, row=encode)

        return await self._queries.page(context, namespaces.LIST, request, ("namespaces",), read)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One namespace."""
        return await self._queries.row(
            request.options,
            "namespaces",
            lambda snapshot: snapshot.namespace(request.id),
            missing="Namespace not found",
        )

    async def upsert(self, _: CallContext, request: calls.NamespaceWrite) -> Answer:
        """Create or replace a namespace."""
        namespace = await self._with_kept_fields(request)
        stored = self._core.snapshot().namespace(namespace.name)
        check_namespace(namespace, stored)
        if not namespace.shared_with:
            namespace = msgspec.structs.replace(namespace, shared_with=None)
        namespace = msgspec.structs.replace(namespace, team=await self._team(namespace))
        namespace = msgspec.structs.replace(namespace, history_start=self._history_start(namespace))
        return await commit(
            self._core,
            commands.NamespaceUpsert(
                namespaces=[msgspec.structs.replace(namespace, hash=_hash(namespace))]
            ),
            request.options,
            ("namespaces", namespace.name),
        )

    async def _with_kept_fields(self, request: calls.NamespaceWrite) -> Namespace:
        if not request.keep:
            return request.namespace
        await self._queries.consistent()
        stored = self._core.snapshot().namespace(request.namespace.name) or request.namespace
        kept = {name: getattr(stored, name) for name in request.keep}
        return msgspec.structs.replace(request.namespace, **kept)

    async def _team(self, namespace: Namespace) -> Team | None:
        """Tools that do not know the setting, such as Nomad's CLI, must not remove it by accident."""
        if namespace.team is None:
            await self._queries.consistent()
            stored = self._core.snapshot().namespace(namespace.name)
            return stored.team if stored else None
        return namespace.team if namespace.team.enabled else None

    def _history_start(self, namespace: Namespace) -> int | None:
        core = self._core
        if namespace.history_start == 0:
            return None
        if (stored := core.snapshot().namespace(namespace.name)) is not None:
            return stored.history_start
        return (
            core.clock.now_ns()
            if core.settings.isolate_namespace_history or namespace.team
            else None
        )

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete an empty namespace."""
        return await commit(
            self._core,
            commands.NamespaceDelete(names=[request.id], region=self._core.settings.region),
            request.options,
            ("namespaces", request.id),
        )


def check_namespace(namespace: Namespace, stored: Namespace | None) -> None:
    """Raise ValidationError unless the namespace can replace the stored one."""
    if problems := errors_of(namespace) + _unenforced(namespace, stored):
        raise ValidationError(f'Invalid namespace "{namespace.name}": {format_errors(problems)}')


def _unenforced(namespace: Namespace, stored: Namespace | None) -> list[str]:
    """Reject new restrictions that would not apply. Stored ones must not block other changes."""
    blocks = {
        "vault": (namespace.vault_configuration, stored and stored.vault_configuration),
        "consul": (namespace.consul_configuration, stored and stored.consul_configuration),
    }
    return [
        f"the {name} block is not supported, and would not restrict jobs; remove it, and use an admission policy"
        for name, (new, old) in blocks.items()
        if new is not None and new != old
        if new.allowed is not None or new.denied or new.default not in ("", "default")
    ]


def errors_of(namespace: Namespace) -> list[str]:
    """Return a namespace's validation errors, using Nomad's wording where it exists."""
    problems: list[str] = []
    if not _NAME.fullmatch(namespace.name):
        problems.append(f'invalid name "{namespace.name}". Must match regex {_NAME.pattern}')
    if len(namespace.description) > MAX_DESCRIPTION:
        problems.append(f"description longer than {MAX_DESCRIPTION}")
    if namespace.team and not _MIN_PROCESSES <= namespace.team.max_processes <= _MAX_PROCESSES:
        problems.append(f"max_processes must be between {_MIN_PROCESSES} and {_MAX_PROCESSES}")
    pools = namespace.node_pool_configuration
    if pools is not None and pools.allowed is not None and pools.denied is not None:
        problems.append("set either allowed or denied node pools, not both")
    problems += _sharing_errors(namespace.shared_with or [])
    ports = _entries(namespace.port_configuration)
    names = _entries(namespace.host_name_configuration)
    if max(len(ports), len(names)) > MAX_CLAIM_RULES:
        return [
            *problems,
            f"port_config and host_name_config are limited to {MAX_CLAIM_RULES} entries each",
        ]
    problems += [
        f"invalid port_config entry {go_quote(entry)}: use a port from 1 to 65535, or a range "
        'such as "8000-8999"'
        for entry in ports
        if not port_range(entry)
    ]
    problems += [
        f"invalid host_name_config entry {go_quote(entry)}: use a hostname, or a pattern such as "
        '"*.example.org"'
        for entry in names
        if not _HOST_PATTERN.fullmatch(entry)
    ]
    return problems


def _sharing_errors(names: list[str]) -> list[str]:
    if len(names) > MAX_SHARED_WITH:
        return [f'shared_with is limited to {MAX_SHARED_WITH} entries: use "*" to share with all']
    return [
        f'invalid shared_with entry {go_quote(name)}: use a namespace name, or "*" for all namespaces'
        for name in names
        if name != EVERYONE and not _NAME.fullmatch(name)
    ]


def _entries(rules: ClaimRules | None) -> list[str]:
    return [*(rules.allowed or ()), *(rules.denied or ())] if rules is not None else []


def _hash(namespace: Namespace) -> str:
    """Return a base64 digest of the operator-supplied fields."""
    written = msgspec.structs.replace(namespace, hash=None, create_index=0, modify_index=0)
    encoded = msgspec.msgpack.Encoder(order="deterministic").encode(written)
    return base64.b64encode(hashlib.blake2b(encoded, digest_size=32).digest()).decode("ascii")
