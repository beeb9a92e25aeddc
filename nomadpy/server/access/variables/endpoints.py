"""Variables.*: list variables, decrypt them on read, and encrypt them before they enter the log.

Writes run on the leader, which encrypts with the active root key, proposes the entry, and
returns the result of applying it. Lock renewals bypass the log: the leader confirms its
leadership after the request arrives, then resets the TTL.
"""

import re
from collections.abc import Sequence
from typing import Any

import msgspec

from nomadpy.acl.workload import RELEASE_SUFFIX
from nomadpy.fsm import commands
from nomadpy.hcl.durations import format_duration
from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import (
    HeldLock,
    Items,
    Sealed,
    StoredVariable,
    Variable,
    VariableLock,
    VariableMetadata,
    Written,
)
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.allocations.written_file import ITEM, MAX_SAVED_BYTES, WrittenFile, decode_saved
from nomadpy.models.calls.variables import FileSync
from nomadpy.models.envelope import ALL_NAMESPACES, Answer, WriteOptions
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import find_group
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.network.middleware import VARIABLES as INGRESS_VARIABLES
from nomadpy.models.registries import LOGINS
from nomadpy.models.stacks.variables import saved_path
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    UnsupportedError,
)
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.access.variables.locks import VariableLocks
from nomadpy.server.kernel.endpoint_base import Services, appears
from nomadpy.server.kernel.extensions import VariableCheck
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ROOT_KEYS
from nomadpy.state.tables.variables import RetiredKeyError

MAX_BYTES = 64 * 1024
DEFAULT_TTL = DEFAULT_DELAY = 15 * 1_000_000_000
MIN_TTL = 10 * 1_000_000_000
MAX_TTL = MAX_DELAY = 24 * 3600 * 1_000_000_000
TRIES = 3
FIRST_KEY_S = 10.0
NO_KEY = "the cluster has no root key yet; try again"
OPERATIONS = ("set", "delete", "lock-acquire", "lock-renew", "lock-release")

_PATH = re.compile(r"[a-zA-Z0-9-_~/]{1,128}")
_RELEASE_VALUE = re.compile(r"(env|entrypoint|command|healthcheck)_")
_encode = msgspec.json.Encoder().encode


class Variables:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._core = services.core
        self._queries = services.queries
        self._keyring = services.keyring
        self._locks = services.duties.of(VariableLocks)
        register = services.router.register
        register(variables.LIST, self.list)
        register(variables.GET, self.get)
        register(variables.APPLY, self.apply)
        register(variables.SYNC_FILE, self.sync_file)

    # -- reads ----------------------------------------------------------------------------------------

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List metadata by namespace and path, without items or lock IDs."""
        options = request.options
        visible = visible_to(context, options)

        encoded = self._queries.rows.row

        def read(snapshot: Snapshot) -> Listing[StoredVariable]:
            return Listing(
                visible.select(lambda namespace: snapshot.variables(namespace, options.prefix)),
                options,
                token=lambda v: (v.namespace, v.path),
                row=lambda v: encoded("variable", (v.namespace, v.path), (v,), variable_metadata),
                shown=variable_metadata,
            )

        return await self._queries.page(context, variables.LIST, request, ("variables",), read)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One variable with its items."""
        options = request.options
        _check_namespace(options.namespace)

        def read(snapshot: Snapshot) -> Found:
            variable = snapshot.variable(options.namespace, request.id)
            if variable is None:
                index = snapshot.table_index("variables")
                return Found(index=index, missing="variable not found")
            value = self._decrypted(snapshot, variable, lock=_wire_lock(variable.lock))
            return Found(index=variable.modify_index, value=value)

        key = (options.namespace, request.id)
        return await self._queries.answer(options, [("table", "variables", key)], read)

    # -- writes -----------------------------------------------------------------------------------------

    async def apply(
        self, context: CallContext, request: calls.VariableApply
    ) -> calls.VariableReply:
        """Write, delete, lock, renew or release a variable. Callers without read access never see
        items written by others.
        """
        check(request, self._core.extensions.variable_checks)
        namespace, permissions = request.options.namespace, context.principal.rights
        reads = permissions.allows_variable(namespace, request.path, "read")
        if request.op == "lock-renew":
            return await self._renew(request)
        if request.op == "set" and RELEASE_SUFFIX.search(request.path):
            self._check_release_edit(request, can_read=reads)
        applied = await self._propose(request)
        written = msgspec.convert(applied.value, Written)
        if written.conflict:
            return self._conflict(request, written, with_items=reads)
        body = (
            b""
            if request.op == "delete"
            else _encode(self._output(request, written, with_items=reads))
        )
        return calls.VariableReply(body=body, index=applied.index)

    async def sync_file(self, _: CallContext, request: FileSync) -> WrittenFile:
        """Save a task's file and return its version, or else return the saved file if it is newer.

        The last write wins, but an allocation that has ended cannot overwrite one that it never saw.
        """
        await self._core.raft.read_index()
        snapshot, file, stored = self._core.snapshot(), request.file, WrittenFile()
        alloc, path = _file_owner(snapshot, request)
        if variable := snapshot.variable(alloc.namespace, path):
            stored = decode_saved(path, self._decrypted(snapshot, variable, lock=None).items)
        is_newer = stored.version > file.version
        if file.content is None or file.content == stored.content:
            return stored if is_newer else WrittenFile(version=stored.version)
        is_conflict = is_newer and stored.alloc_id != alloc.id
        problem = "two instances changed it at the same time" if is_conflict else ""
        if is_conflict and (terminal(alloc) or alloc.next_allocation):
            return WrittenFile(version=file.version, problem=problem)
        version = max(stored.version, file.version) + 1
        file = msgspec.structs.replace(file, version=version, alloc_id=alloc.id, problem="")
        write = calls.VariableApply(
            op="set",
            path=path,
            items={ITEM: _encode(file).decode()},
            cas=variable.modify_index if variable else 0,
            options=WriteOptions(namespace=alloc.namespace),
        )
        if conflict := msgspec.convert((await self._propose(write)).value, Written).conflict:
            error = InvalidRequestError if conflict == "lock" else ConflictError
            raise error(f'the variable "{path}" is locked or has just changed')
        return WrittenFile(version=version, problem=problem)

    def _check_release_edit(self, request: calls.VariableApply, *, can_read: bool) -> None:
        """Running tasks never see such an edit, so a leaked password would only seem to be rotated."""
        snapshot = self._core.snapshot()
        stored = snapshot.variable(request.options.namespace, request.path)
        if stored is None or not request.path.startswith("nomad/jobs/"):
            return
        before, after = (
            self._decrypted(snapshot, stored, lock=None).items or {},
            request.items or {},
        )
        # Without read access, the response must not confirm a guess.
        if any(
            _RELEASE_VALUE.match(key) and (after.get(key) != before[key] or not can_read)
            for key in before
        ):
            raise InvalidRequestError(
                "this variable belongs to a release, and its service would keep using the old value. Run "
                "`nomadpy stack env set STACK NAME=VALUE`, then `nomadpy stack redeploy STACK`. To replace it anyway, purge it first"
            )

    async def _propose(self, request: calls.VariableApply) -> commands.Applied:
        request_id = request.options.request_id
        for attempt in range(TRIES):
            try:
                return await self._core.propose(
                    await self._command(request),
                    # Rejections are deduplicated by ID too, so each attempt needs its own.
                    request_id=f"{request_id}/{attempt}" if attempt and request_id else request_id,
                )
            except RetiredKeyError:
                # The key was rotated between encrypting and applying, so nothing was written.
                if attempt == TRIES - 1:
                    raise
        raise AssertionError("unreachable")

    async def _command(self, request: calls.VariableApply) -> commands.Command:
        namespace, path = request.options.namespace, request.path
        if request.op == "delete":
            return commands.VariableDelete(namespace=namespace, path=path, cas=request.cas)
        if request.op == "lock-release":
            return commands.VariableUnlock(
                namespace=namespace, path=path, lock_id=request.lock_id, reason="released"
            )
        key = self._core.snapshot().active_root_key() or await self._first_key()
        sealed = self._sealed(key, namespace, path, request.items or {})
        if request.op == "set":
            return commands.VariableSet(
                namespace=namespace,
                path=path,
                sealed=sealed,
                cas=request.cas,
                lock_id=request.lock_id,
            )
        return commands.VariableLock(
            namespace=namespace,
            path=path,
            sealed=sealed,
            lock_id=self._core.entropy.uuid(),
            ttl=request.ttl or DEFAULT_TTL,
            delay=request.delay or DEFAULT_DELAY,
            keep=not request.items,
            held_id=request.lock_id,
        )

    async def _renew(self, request: calls.VariableApply) -> calls.VariableReply:
        # Any later leader was elected after this request arrived, so its full TTL ends after the one granted
        # here.
        await self._core.raft.read_index()
        namespace, path = request.options.namespace, request.path
        variable = self._core.snapshot().variable(namespace, path)
        if variable is None:
            raise _rejection("variable doesn't exist", status=404)
        if not self._locks.renew(namespace, path, request.lock_id):
            return calls.VariableReply(body=_empty_conflict(request), conflict=True)
        return calls.VariableReply(body=_encode(variable_metadata(variable, with_id=True)))

    # -- responses --

    def _output(
        self, request: calls.VariableApply, written: Written, *, with_items: bool
    ) -> VariableMetadata:
        items: Items | None = request.items
        if request.op == "lock-acquire" and not items and with_items:
            snapshot = self._core.snapshot()
            stored = snapshot.variable(request.options.namespace, request.path)
            if stored is not None and stored.modify_index == written.modify_index:
                items = self._decrypted(snapshot, stored, lock=None).items
        return Variable(
            namespace=request.options.namespace,
            path=request.path,
            create_index=written.create_index,
            modify_index=written.modify_index,
            create_time=written.create_time,
            modify_time=written.modify_time,
            lock=_wire_lock(written.lock),
            items=items,
        )

    def _conflict(
        self, request: calls.VariableApply, written: Written, *, with_items: bool
    ) -> calls.VariableReply:
        """Build the conflict response: the variable for a failed check-and-set, or only its names
        for a lock.
        """
        namespace, path = request.options.namespace, request.path
        if written.conflict == "lock" or not written.modify_index:
            # The API returns no index for a lock operation.
            index = 0 if request.op in ("set", "delete") else -1
            return calls.VariableReply(body=_empty_conflict(request), index=index, conflict=True)
        snapshot = self._core.snapshot()
        stored = snapshot.variable(namespace, path)
        current: VariableMetadata
        if stored is None:
            # It has since been deleted, so report the conflict without its items.
            current = VariableMetadata(
                namespace=namespace,
                path=path,
                create_index=written.create_index,
                modify_index=written.modify_index,
                create_time=written.create_time,
                modify_time=written.modify_time,
            )
        elif not with_items:
            lock = _wire_lock(stored.lock, with_id=False)
            current = VariableMetadata(**_shared(stored), lock=lock)
        else:
            lock = _wire_lock(stored.lock, with_id=False)
            current = self._decrypted(snapshot, stored, lock=lock)
        return calls.VariableReply(body=_encode(current), index=current.modify_index, conflict=True)

    # -- encryption -------------------------------------------------------------------------------------

    async def _first_key(self) -> RootKey:
        """Wait for a new cluster's root key, which takes the first leader about a second to generate."""
        try:
            return await appears(
                self._core, ROOT_KEYS.name, Snapshot.active_root_key, timeout_s=FIRST_KEY_S
            )
        except TimeoutError as cause:
            raise UnsupportedError(NO_KEY, status=500) from cause

    def _sealed(self, key: RootKey, namespace: str, path: str, items: Items) -> Sealed:
        opened = self._keyring.open(key)
        if not opened.data_key:
            raise UnsupportedError("the root key has no data key yet; try again", status=500)
        return self._keyring.encrypt(opened, namespace, path, items, self._core.entropy)

    def _decrypted(
        self, snapshot: Snapshot, variable: StoredVariable, *, lock: VariableLock | None
    ) -> Variable:
        key: RootKey | None = snapshot.root_key(variable.sealed.key_id)
        if key is None:
            raise NotFoundError(
                f"the root key {variable.sealed.key_id} that encrypted this variable was forcibly "
                "removed",
                status=500,
            )
        items = self._keyring.decrypt(
            self._keyring.open(key), variable.namespace, variable.path, variable.sealed
        )
        # Omit an empty map, as Go does.
        return Variable(**_shared(variable), lock=lock, items=items or None)


# -- rules ----------------------------------------------------------------------------------------------


def check(request: calls.VariableApply, checks: Sequence[VariableCheck] = ()) -> None:
    """Raise the Nomad-compatible error for an invalid write."""
    _check_namespace(request.options.namespace)
    if request.op == "delete":
        if not request.path:
            raise _rejection("delete requires a Path")
        return
    if request.op in ("lock-release", "lock-renew"):
        if request.op == "lock-release" and request.items is not None:
            raise _rejection("lock release operation doesn't take variable items")
        if not request.lock_id:
            raise _rejection("missing lock information")
    elif request.op == "set":
        if not request.items:
            raise _rejection("empty variables are invalid")
    elif request.op == "lock-acquire":
        _check_times(request.ttl or DEFAULT_TTL, request.delay or DEFAULT_DELAY)
    else:
        raise _rejection(f"unknown operation {request.op!r}")
    size = sum(len(k.encode()) + len(v.encode()) for k, v in (request.items or {}).items())
    if size > MAX_BYTES:
        raise _rejection("variables are limited to 64KiB in total size")
    if problem := path_error(request.path):
        raise _rejection(problem)
    for check_items in checks:
        if problem := check_items(request.path, request.items or {}):
            raise _rejection(problem)


def _file_owner(snapshot: Snapshot, request: FileSync) -> tuple[Allocation, str]:
    """Return the allocation and the file's variable. A node reaches only the files that its own tasks mount."""
    node = known_node(snapshot, request.node_id, request.secret_id)
    alloc, file = snapshot.alloc(request.alloc_id), request.file
    if alloc is None or alloc.job is None or alloc.node_id != node.id:
        raise InvalidRequestError("the node has no such allocation")
    group = find_group(alloc.job, alloc.task_group)
    configs = {task.name: task.config for task in (group and group.tasks) or ()}
    if file.path not in ((configs.get(file.task) or {}).get("writable_copies") or ()):
        raise InvalidRequestError("the task has no writable copy at that path")
    if len(file.content or b"") > MAX_SAVED_BYTES:
        raise InvalidRequestError(f"it exceeds {MAX_SAVED_BYTES >> 10} KiB")
    stack = owning_stack(alloc.job) or ""
    if is_preview(stack) and snapshot.job(alloc.namespace, alloc.job_id) is None:
        raise InvalidRequestError("its preview was removed")
    if problem := path_error(path := saved_path(stack, file.task, file.path)):
        raise InvalidRequestError(problem)
    return alloc, path


def path_error(path: str) -> str:
    """Return why a path is invalid, or "". Under nomad/, only jobs, job templates, registries and the ingress can have
    variables.
    """
    if not path:
        return "variable requires path"
    if not _PATH.fullmatch(path):
        return f'invalid path "{path}"'
    parts = path.split("/")
    if parts[0] != "nomad":
        return ""
    if len(parts) == 1:
        return (
            '"nomad" is a reserved top-level directory path, but you may write variables to '
            '"nomad/jobs", "nomad/job-templates", or below'
        )
    if parts[1] == "jobs" or path.startswith((INGRESS_VARIABLES, LOGINS)):
        return ""
    if parts[1] == "job-templates":
        if len(parts) == 3:
            return ""
        return (
            '"nomad/job-templates" is a reserved directory path, but you may write variables at the level '
            'below it, for example, "nomad/job-templates/template-name"'
        )
    return (
        'only paths at "nomad/jobs" or "nomad/job-templates" and below are valid paths under the '
        'top-level "nomad" directory'
    )


def _check_namespace(namespace: str) -> None:
    if namespace == ALL_NAMESPACES:
        raise _rejection('can not target wildcard ("*")namespace')


def _check_times(ttl: int, delay: int) -> None:
    if ttl < 0 or delay < 0:
        raise _rejection("Lock delay and TTL must be positive")
    if not MIN_TTL <= ttl <= MAX_TTL:
        raise _rejection("TTL must be between 10 seconds and 24 hours")
    if delay > MAX_DELAY:
        raise _rejection("LockDelay must not be above 24 hours")


def _rejection(reason: str, *, status: int = 400) -> InvalidRequestError:
    # The API exposes the RPC's own error encoding, with an index of 0.
    return InvalidRequestError(
        f"RPC Error:: {status},{reason}", status=status, index=0, last_contact_ms=-1
    )


# -- wire format --


def _shared(variable: StoredVariable) -> dict[str, Any]:
    return {
        "namespace": variable.namespace,
        "path": variable.path,
        "create_index": variable.create_index,
        "modify_index": variable.modify_index,
        "create_time": variable.create_time,
        "modify_time": variable.modify_time,
    }


def variable_metadata(variable: StoredVariable, *, with_id: bool = False) -> VariableMetadata:
    return VariableMetadata(**_shared(variable), lock=_wire_lock(variable.lock, with_id=with_id))


def _empty_conflict(request: calls.VariableApply) -> bytes:
    """Return a conflict that reveals only the namespace and path."""
    return _encode(VariableMetadata(namespace=request.options.namespace, path=request.path))


def _wire_lock(lock: HeldLock | None, *, with_id: bool = True) -> VariableLock | None:
    if lock is None:
        return None
    return VariableLock(
        id=lock.id if with_id else "",
        ttl=format_duration(lock.ttl),
        lock_delay=format_duration(lock.delay),
    )
