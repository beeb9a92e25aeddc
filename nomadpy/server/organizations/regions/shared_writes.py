"""Send writes of shared objects to the authoritative region. Local tokens and the region's own objects are written here."""

import functools
from collections.abc import Callable
from operator import attrgetter
from typing import Any

import msgspec

from nomadpy.feature_state.auth_methods import acl_auth_method
from nomadpy.feature_state.regions import SHARED_TABLES, is_own
from nomadpy.models.access.acl_requests import TokenWrite
from nomadpy.models.access.auth_method import GLOBAL
from nomadpy.models.access.login import AuthURL, BindingRuleWrite, CompleteAuth, Login
from nomadpy.models.calls import Write
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import acl, job_policies, logins, namespaces, node_pools, quotas
from nomadpy.rpc.region_caller import RegionCaller
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.organizations.regions.replication import Replication
from nomadpy.state.engine.snapshot import Snapshot

_IsLocal = Callable[[Snapshot, Any], bool]


def _locally_owned(table: str, field: str = "id") -> _IsLocal:
    key_of = attrgetter(field)
    return lambda snapshot, request: is_own(snapshot, (table, key_of(request)))


def _local_token(snapshot: Snapshot, request: TokenWrite) -> bool:
    requested = request.wanted
    if snapshot.acl_token(requested.accessor_id) is None:
        return not requested.is_global
    return is_own(snapshot, ("acl_tokens", requested.accessor_id))


def _local_deletion(snapshot: Snapshot, request: Write) -> bool:
    # An unknown token may be local to the authoritative region, and this request must not delete it.
    return snapshot.acl_token(request.id) is None or is_own(snapshot, ("acl_tokens", request.id))


def _local_rule(snapshot: Snapshot, request: BindingRuleWrite) -> bool:
    rule = request.rule
    key = ("acl_binding_rules", rule.id) if rule.id else ("acl_auth_methods", rule.auth_method)
    return is_own(snapshot, key)


def _local_login(snapshot: Snapshot, request: Login | AuthURL | CompleteAuth) -> bool:
    method = acl_auth_method(snapshot, request.request.auth_method_name)
    if method is None or method.token_locality != GLOBAL:
        return True
    return is_own(snapshot, ("acl_auth_methods", method.name))


_WRITES: dict[Method[Any, Answer], _IsLocal] = {
    # Otherwise anyone could claim the first management token of a replicating region.
    acl.BOOTSTRAP: lambda _snapshot, _request: False,
    acl.UPSERT_POLICY: _locally_owned("acl_policies", "policy.name"),
    acl.DELETE_POLICY: _locally_owned("acl_policies"),
    acl.UPSERT_ROLE: _locally_owned("acl_roles", "role.id"),
    acl.DELETE_ROLE: _locally_owned("acl_roles"),
    acl.UPSERT_TOKEN: _local_token,
    acl.DELETE_TOKEN: _local_deletion,
    logins.UPSERT_METHOD: _locally_owned("acl_auth_methods", "method.name"),
    logins.DELETE_METHOD: _locally_owned("acl_auth_methods"),
    logins.UPSERT_RULE: _local_rule,
    logins.DELETE_RULE: _locally_owned("acl_binding_rules"),
    logins.LOGIN: _local_login,
    logins.AUTH_URL: _local_login,
    logins.COMPLETE_AUTH: _local_login,
    namespaces.UPSERT: _locally_owned("namespaces", "namespace.name"),
    namespaces.DELETE: _locally_owned("namespaces"),
    node_pools.UPSERT: _locally_owned("node_pools", "pool.name"),
    node_pools.DELETE: _locally_owned("node_pools"),
    quotas.UPSERT: _locally_owned("quotas", "quota.name"),
    quotas.DELETE: _locally_owned("quotas"),
    job_policies.UPSERT: _locally_owned("job_policies", "policy.name"),
    job_policies.DELETE: _locally_owned("job_policies"),
}


class SharedWrites:
    """Wraps the handlers for these writes. It runs on the leader, after the caller is authorized
    locally.
    """

    def __init__(self, services: Services, replication: Replication) -> None:
        self._core = services.core
        self._replication = replication
        source = services.core.settings.replicates_from
        self._source = RegionCaller(services.router, source, authoritative=True)
        for method in _WRITES:
            services.router.surround(method, functools.partial(self._write, method))

    async def _write[Q: msgspec.Struct](
        self,
        method: Method[Q, Answer],
        local_handler: Handler[Q, Answer],
        context: CallContext,
        request: Q,
    ) -> Answer:
        if _WRITES[method](self._core.snapshot(), request):
            return await local_handler(context, request)
        if request.options.cas is not None:  # type: ignore[attr-defined]
            raise InvalidRequestError(
                "indexes differ between regions, so a request with cas must go to the authoritative region, "
                f'"{self._core.settings.replicates_from}"'
            )
        response = await self._source.call(method, request)
        if not response.index:
            return response
        # The caller's next request may need the object here, and may block on the index.
        await self._replication.catch_up(response.index)
        index = self._core.snapshot().table_index(*SHARED_TABLES)
        return msgspec.structs.replace(response, index=index)
