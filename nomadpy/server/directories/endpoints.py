"""Directory.*: validate declared objects, show the stored ones without secrets, and keep each directory's record."""

import asyncio
import copy
import re
from typing import Any

import msgspec

from nomadpy.feature_state.directories import DIRECTORIES, DirectorySet
from nomadpy.fsm.formats import require_format
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.cluster.directory import (
    DIRECTORIES_FORMAT,
    HIDDEN,
    MAX_OBJECTS,
    NAME_PATTERN,
    CheckedObject,
    ClusterPlanCall,
    ClusterPlanResponse,
    DeclaredObject,
    DirectoryRecord,
    DirectoryWrite,
    StoredObject,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import directories as methods
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.directories.base import Kind, Path, Spec, View
from nomadpy.server.directories.kinds import KINDS
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.organizations.job_policies.enforcement import Enforcement
from nomadpy.server.storage.backup_policy import cluster_id
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CLUSTER_SETTINGS

_MAX_KEY = 300
_MAX_ENTRIES = 2 * MAX_OBJECTS
"""A record also lists the objects that are no longer declared, until they are pruned."""


class DirectoryEndpoints:
    """RPC handlers. No response contains a secret."""

    def __init__(self, services: Services, enforcement: Enforcement, notifier: Notifier) -> None:
        self._services = services
        self._core = services.core
        self._enforcement = enforcement
        self._notifier = notifier
        services.router.register(methods.PLAN, self.plan)
        services.router.register(methods.RECORD, self.record)

    async def plan(self, context: CallContext, call: ClusterPlanCall) -> Answer:
        """Check each declared object as its own route would, and list what the cluster has."""
        require_format("a cluster's directory", DIRECTORIES_FORMAT, self._core.log_format())
        declared = call.request.objects
        if len(declared) > MAX_OBJECTS:
            raise InvalidRequestError(f"a directory can declare up to {MAX_OBJECTS} objects")
        await self._services.queries.consistent()
        state = self._core.snapshot()
        view = View(
            state, self._services, self._enforcement, self._notifier, context.principal, declared
        )
        kinds = {kind.name: kind(view) for kind in KINDS}
        if any(row.kind not in kinds for row in declared):
            raise InvalidRequestError(f"each Kind must be one of: {', '.join(kinds)}")
        checked = []
        for row in declared:
            checked.append(await _checked(kinds[row.kind], row))
            await asyncio.sleep(0)  # Parsing many policies must not delay heartbeats.
        record = state.rows(DIRECTORIES).get(call.request.directory) or DirectoryRecord()
        obsolete = record.created.keys() - {f"{row.kind}/{row.name}" for row in declared}
        obsolete |= {f"binding_rule/{rule_id}" for rule_id in record.rule_ids.values()}
        response = ClusterPlanResponse(
            cluster_id=cluster_id(state),
            checked=checked,
            stored=[
                _shown(kind, name, is_obsolete=f"{kind.name}/{name}" in obsolete)
                for kind in kinds.values()
                for name in kind.rows
            ],
            records=list(values(state.rows(DIRECTORIES))),
            settings_index=state.table_index(CLUSTER_SETTINGS.name),
            is_management=context.principal.rights.management,
        )
        return written(response, state.index)

    async def record(self, _: CallContext, request: DirectoryWrite) -> Answer:
        """Replace a directory's record."""
        record = request.record
        if not re.fullmatch(NAME_PATTERN, record.name, re.ASCII):
            raise InvalidRequestError(
                "a directory's name must be 1 to 64 letters, digits, dots, hyphens or underscores"
            )
        lists = (record.created, record.declared, record.rule_ids)
        texts = [*record.created.values(), *record.rule_ids.values()]
        texts += [key for entries in lists for key in entries]
        if max(map(len, lists)) > _MAX_ENTRIES or max(map(len, texts), default=0) > _MAX_KEY:
            raise InvalidRequestError(
                f"a record can list {_MAX_ENTRIES} objects, with names of up to {_MAX_KEY} characters"
            )
        subject = (DIRECTORIES.name, record.name)
        return await commit(self._core, DirectorySet(record=record), request.options, subject)


async def _checked(kind: Kind[Any], declared: DeclaredObject) -> CheckedObject:
    stored = kind.rows.get(declared.name)
    stored_spec = {} if stored is None else msgspec.to_builtins(stored)
    changed = []
    try:
        spec = msgspec.to_builtins(
            msgspec.convert(decode(declared.spec, kind.row_type), kind.row_type)
        )
        for path in kind.secret_paths(spec):
            value, stored_value = _get(spec, path), _get(stored_spec, path)
            if not (value and stored_value):
                continue
            if value == HIDDEN or not kind.view.caller.rights.management:
                _set(spec, path, stored_value)
            elif value != stored_value:
                changed.append(".".join(path))
        row = await kind.checked(declared.name, msgspec.convert(spec, kind.row_type), stored)
    except (InvalidRequestError, ValidationError) as error:
        return CheckedObject(error=error.message)
    except msgspec.ValidationError as error:
        return CheckedObject(error=str(error))
    return CheckedObject(spec=_without_secrets(kind, row), changed_secrets=changed)


def _shown(kind: Kind[Any], name: str, *, is_obsolete: bool) -> StoredObject:
    return StoredObject(
        kind=kind.name,
        name=name,
        spec=_without_secrets(kind, kind.rows[name]),
        identity=kind.identity(name),
        modify_index=kind.modify_index(name),
        keep_reason=kind.keep_reason(name) if is_obsolete else "",
    )


def _without_secrets(kind: Kind[Any], row: msgspec.Struct) -> Spec:
    # `to_builtins` shares the values of type Any with the row.
    spec: Spec = copy.deepcopy(msgspec.to_builtins(row))
    for path in kind.secret_paths(spec):
        if _get(spec, path):
            _set(spec, path, HIDDEN)
    return spec


def _get(spec: Any, path: Path) -> Any:
    for key in path:
        spec = (spec or {}).get(key)
    return spec


def _set(spec: Spec, path: Path, value: str) -> None:
    _get(spec, path[:-1])[path[-1]] = value
