"""Quota.*: manage quotas and report their usage."""

import base64
import hashlib
import re
from collections.abc import Callable

import msgspec

from nomadpy.fsm import commands
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.quotas.limits import for_region, usage
from nomadpy.models.quotas.quota import (
    QuotaLimit,
    QuotaResources,
    QuotaSpec,
    QuotaStorage,
    QuotaUsage,
)
from nomadpy.models.quotas.usage import HOST_NAMES
from nomadpy.rpc.authorization import granted, require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import quotas
from nomadpy.runtime.errors import ValidationError
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.host_name_quota import names_in_use

MAX_DESCRIPTION = 256
_NAME = re.compile(r"^[a-zA-Z0-9-]{1,128}$")
_DEVICE = re.compile(r"[^/]+(/[^/]+(/.+)?)?")
_USED = (
    "quotas",
    "namespaces",
    "allocs",
    "variables",
    "kv",
    "host_volumes",
    "csi_volumes",
    "service_details",
    "jobs",
)
"""The tables that usage is computed from."""


class Quotas:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = services.router.register
        register(quotas.LIST, self.list)
        register(quotas.GET, self.get)
        register(quotas.LIST_USAGES, self.usages)
        register(quotas.GET_USAGE, self.usage)
        register(quotas.UPSERT, self.upsert)
        register(quotas.DELETE, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """All quotas, by name."""

        def read(snapshot: Snapshot) -> Listing[QuotaSpec]:
            return Listing(
                _chosen(context, snapshot, request),
                request.options,
                token=lambda q: q.name,
                row=encode,
            )

        _readable(context, self._core.snapshot())
        is_filtered = not context.principal.rights.allows("quota:read")
        tables = ("quotas", "namespaces") if is_filtered else ("quotas",)
        return await self._queries.page(context, quotas.LIST, request, tables, read)

    async def usages(self, context: CallContext, request: calls.Read) -> Answer:
        """Return the usage of every quota."""

        def read(snapshot: Snapshot) -> Listing[QuotaSpec]:
            return Listing(
                _chosen(context, snapshot, request),
                request.options,
                token=lambda q: q.name,
                row=lambda q: encode(self._usage(snapshot, q)),
            )

        _readable(context, self._core.snapshot())
        return await self._queries.page(context, quotas.LIST_USAGES, request, _USED, read)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """One quota."""
        self._check_access(context, request.id)
        return await self._queries.row(
            request.options,
            "quotas",
            lambda snapshot: snapshot.quota(request.id),
            missing="Quota not found",
        )

    async def usage(self, context: CallContext, request: calls.Read) -> Answer:
        """Return the usage of one quota."""
        self._check_access(context, request.id)

        def read(snapshot: Snapshot) -> Found:
            quota, index = snapshot.quota(request.id), snapshot.table_index(*_USED)
            if quota is None:
                return Found(index=index, missing="Quota not found")
            return Found(index=index, value=self._usage(snapshot, quota))

        return await self._queries.answer(
            request.options, [("table", name) for name in _USED], read
        )

    def _check_access(self, context: CallContext, name: str) -> None:
        if not _readable(context, self._core.snapshot())(name):
            require(("quota:read",), context.principal.rights)

    def _usage(self, snapshot: Snapshot, quota: QuotaSpec) -> QuotaUsage:
        names = {
            name
            for names_of in self._core.extensions.host_names
            for name in names_in_use(snapshot, quota.name, names_of)
        }
        return usage(quota, {**snapshot.use_of_quota(quota.name), HOST_NAMES: len(names)})

    async def upsert(self, _: CallContext, request: calls.QuotaWrite) -> Answer:
        """Create or replace a quota."""
        quota = request.quota
        if request.keep:
            await self._queries.consistent()
            if stored := self._core.snapshot().quota(quota.name):
                quota = _with_kept_limits(quota, stored, request.keep)
        command = commands.QuotaUpsert(quotas=[checked_quota(quota, self._core.settings)])
        return await commit(self._core, command, request.options, ("quotas", quota.name))

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a quota that no namespace uses."""
        command = commands.QuotaDelete(names=[request.id])
        return await commit(self._core, command, request.options, ("quotas", request.id))


def checked_quota(quota: QuotaSpec, settings: ServerSettings) -> QuotaSpec:
    """Return a quota as this region stores it. Raises ValidationError."""
    if problems := errors_of(quota, settings.region, settings.federated_regions):
        raise ValidationError(f'Invalid quota "{quota.name}": {format_errors(problems)}')
    return for_region(completed(quota), settings.region)


def errors_of(quota: QuotaSpec, region: str, others: tuple[str, ...] = ()) -> list[str]:
    """Return a quota's validation errors. Unenforced limits are errors, so that nobody relies on
    them.
    """
    problems: list[str] = []
    if not _NAME.fullmatch(quota.name):
        problems.append(f'invalid name "{quota.name}". Must match regex {_NAME.pattern}')
    if len(quota.description) > MAX_DESCRIPTION:
        problems.append(f"description longer than {MAX_DESCRIPTION}")
    limits = quota.limits or []
    known = {limit.region for limit in limits} & {region, *others}
    if not limits or len(known) != len(limits):
        listed = ", ".join(f'"{limit.region}"' for limit in limits) or "none"
        rule = f'exactly one limit, for the cluster\'s only region, "{region}"'
        if others:
            rule = f"one limit per region for one or more of {', '.join((region, *others))}"
        problems.append(f"a quota must have {rule}; found: {listed}")
    for limit in limits:
        allowed = limit.region_limit or QuotaResources()
        problems += [
            f"limits on {label} are not supported"
            for label, setting in (
                ("NUMA", allowed.numa),
                ("secrets", allowed.secrets_mb),
                ("individual node pools", allowed.node_pools),
            )
            if setting
        ]
        names = [device.name for device in allowed.devices or ()]
        problems += [
            f'device "{name}" has more than one limit'
            for name in dict.fromkeys(names)
            if names.count(name) > 1
        ]
        for device in allowed.devices or ():
            if not _DEVICE.fullmatch(device.name):
                problems.append(
                    f'invalid device "{device.name}": use type, vendor/type or vendor/type/model'
                )
            if device.constraints or device.affinities or device.share:
                problems.append(f'the limit for device "{device.name}" must set only a count')
    return problems


def completed(quota: QuotaSpec) -> QuotaSpec:
    """Return the quota in stored form, with digests and the variables limit in its canonical field."""
    limits = []
    for limit in quota.limits or ():
        allowed = limit.region_limit or QuotaResources()
        storage = allowed.storage or QuotaStorage()
        if limit.variables_limit and not storage.variables_mb:
            storage = msgspec.structs.replace(storage, variables_mb=limit.variables_limit)
        allowed = msgspec.structs.replace(
            allowed,
            storage=storage if storage != QuotaStorage() else allowed.storage,
            devices=[
                device if device.count is not None else msgspec.structs.replace(device, count=1)
                for device in allowed.devices or ()
            ]
            or None,
        )
        unhashed = QuotaLimit(
            region=limit.region, region_limit=allowed, variables_limit=limit.variables_limit
        )
        limits.append(msgspec.structs.replace(unhashed, hash=_digest(unhashed)))
    plain_quota = QuotaSpec(name=quota.name, description=quota.description, limits=limits)
    return msgspec.structs.replace(plain_quota, hash=_digest(plain_quota))


def _with_kept_limits(quota: QuotaSpec, stored: QuotaSpec, keep: tuple[str, ...]) -> QuotaSpec:
    """Return the quota with each region's stored values of the limits in `keep`."""
    by_region = {limit.region: limit.region_limit for limit in stored.limits or ()}
    limits = []
    for limit in quota.limits or ():
        before = by_region.get(limit.region) or QuotaResources()
        allowed = limit.region_limit or QuotaResources()
        kept = {name: getattr(before, name) for name in keep if name != "csi_volumes_mb"}
        if "csi_volumes_mb" in keep and before.storage and before.storage.csi_volumes_mb:
            kept["storage"] = msgspec.structs.replace(
                allowed.storage or QuotaStorage(), csi_volumes_mb=before.storage.csi_volumes_mb
            )
        allowed = msgspec.structs.replace(allowed, **kept)
        limits.append(msgspec.structs.replace(limit, region_limit=allowed))
    return msgspec.structs.replace(quota, limits=limits)


def _readable(context: CallContext, snapshot: Snapshot) -> Callable[[str], bool]:
    """Return a test for the quotas that the caller can read. Raises PermissionDeniedError if there is none.

    Without a `quota` rule, those are the quotas of the namespaces that it deploys to.
    """
    rights = context.principal.rights
    if not rights.allows("quota:read") and not rights.allows("quota:deny"):
        own = {
            namespace.quota
            for namespace in snapshot.namespaces()
            if namespace.quota
            and granted(("namespace:submit-job", "namespace:register-job"), rights, namespace.name)
        }
        if own:
            return lambda name: name in own
    require(("quota:read",), rights)
    return lambda _: True


def _chosen(context: CallContext, snapshot: Snapshot, request: calls.Read) -> Span[QuotaSpec]:
    prefix, is_readable = request.options.prefix, _readable(context, snapshot)
    return snapshot.quotas().where(
        lambda quota: quota.name.startswith(prefix) and is_readable(quota.name)
    )


def _digest(written: msgspec.Struct) -> str:
    """Return a base64 digest of the operator-supplied fields."""
    encoded = msgspec.msgpack.Encoder(order="deterministic").encode(written)
    return base64.b64encode(hashlib.blake2b(encoded, digest_size=32).digest()).decode("ascii")
