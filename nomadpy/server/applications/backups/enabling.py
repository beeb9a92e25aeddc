"""Backup.Enable: test a destination from every host, and only then store the policy."""

import asyncio
import base64
import hashlib
from collections.abc import Awaitable, Callable
from functools import partial

from cryptography import x509
from msgspec.structs import replace

from nomadpy.backups import layout, ownership, signed_requests
from nomadpy.backups.access import CHECK_TIMEOUT_S, REQUEST_TIMEOUT_S, check_storage, in_thread
from nomadpy.backups.keys import key_errors
from nomadpy.backups.s3 import StorageError
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models.cluster.backup_calls import BackupWrite, SignedRequest, StorageCheck, TaskResult
from nomadpy.models.cluster.backups import (
    BackupChange,
    BackupsEnabled,
    Storage,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import backups as methods
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError
from nomadpy.server.applications.backups.secrets import (
    NOT_ENABLED,
    Secrets,
    load_secrets,
    new_secrets,
    settings_write,
    withholds_key,
)
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.storage.backup_policy import (
    cluster_id,
    needs_storage_key,
    policy_of,
    schedule_errors,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.restore_mode import is_rehearsal
from nomadpy.state.tables.trust import is_revoked

_SHOWN_HOSTS = 5
_HOST_TIMEOUT_S = CHECK_TIMEOUT_S + 5


class Enabling:
    """Handles one request."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        self._members = services.members
        self._store = SettingsStore(services.core, services.keyring)

    async def enable(self, request: BackupWrite) -> Answer:
        """Store the policy, and request backups and tests. Only rotation.py changes the encryption keys."""
        change, state = request.change, self._core.snapshot()
        check_change(change)
        previous = load_secrets(self._store, state) if policy_of(state).url else None
        if (storage := change.storage or (previous.storage if previous else None)) is None:
            raise InvalidRequestError(NOT_ENABLED)
        is_in_use = previous is not None and _place(previous.storage) == _place(storage)
        if previous and not is_in_use and not change.force:
            raise ConflictError(
                f"backups go to {previous.storage.url} at {layout.endpoint(previous.storage)}, and are not moved "
                "to a new destination. To start over there, add -force"
            )
        storage = await self._in_thread(partial(_with_region, storage), storage)
        if is_rehearsal(state):
            report = BackupsEnabled(
                hosts=[self._core.settings.name], warnings=["A rehearsal only reads backups"]
            )
        else:
            report = await self._check_hosts(storage, force=change.force)
            # The test leaves nothing behind, so a destination that fails it stays unclaimed.
            claim = partial(
                ownership.claim,
                storage,
                cluster_id(state),
                has_keys=bool(previous or change.keys),
                is_in_use=is_in_use,
            )
            if warning := await self._in_thread(claim, storage):
                report = replace(report, warnings=[*report.warnings, warning])
        secrets = (
            replace(previous, storage=storage)
            if previous
            else new_secrets(storage, change.keys, self._core.entropy)
        )
        command = self._command(state, change, previous, secrets)
        applied = await commit(self._core, command, request.options, (CLUSTER_SETTINGS.name,))
        return written(report, applied.index)

    async def _in_thread[T](self, work: Callable[[], T], storage: Storage) -> T:
        try:
            return await in_thread(work, storage.url, REQUEST_TIMEOUT_S)
        except StorageError as error:
            raise InvalidRequestError(
                f"server {self._core.settings.name}: {error.message}"
            ) from None

    def _command(
        self, state: Snapshot, change: BackupChange, previous: Secrets | None, secrets: Secrets
    ) -> ClusterSettingsWrite:
        policy, now_ns, store = policy_of(state), self._core.clock.now_ns(), self._store
        is_same_place = previous and _place(previous.storage) == _place(secrets.storage)
        policy = replace(
            policy,
            enabled=policy.enabled or not change.keeps_paused,
            url=secrets.storage.url,
            endpoint=secrets.storage.endpoint,
            schedule=change.schedule or policy.schedule,
            start_time=policy.start_time if is_same_place else now_ns,
            run_time=now_ns,
            test_time=now_ns,
        )
        return settings_write(store, state, policy, previous, secrets)

    async def _check_hosts(self, storage: Storage, *, force: bool) -> BackupsEnabled:
        core, router = self._core, self._router
        results: list[tuple[str, TaskResult]] = []

        async def check(name: str, call: Callable[[StorageCheck], Awaitable[TaskResult]]) -> None:
            try:
                async with asyncio.timeout(_HOST_TIMEOUT_S):
                    result = await call(StorageCheck(id=core.entropy.uuid(), storage=storage))
            except (NomadError, TimeoutError) as error:
                result = TaskResult(note=f"it was not tested: {str(error) or 'no response'}")
            results.append((name, result))

        peers = [
            member.hello
            for member in self._members.all()
            if member.hello.id != core.settings.id
            and member.status != "left"
            and not is_revoked(core.snapshot(), member.hello.id)
        ]
        nodes = [node for node in core.snapshot().nodes() if node.status != "down"]
        call_peer = partial(router.call_at, timeout_s=_HOST_TIMEOUT_S)
        await asyncio.gather(
            check(core.settings.name, partial(check_storage, None)),
            *(
                check(peer.name, partial(call_peer, peer.rpc, methods.CHECK_SERVER))
                for peer in peers
            ),
            *(check(node.name, partial(self._check_node, node)) for node in nodes),
        )
        errors = sorted(
            {f"Host {name}: {result.error}" for name, result in results if result.error}
        )
        passed = {name for name, result in results if result.passed}
        if errors and not (force and passed):
            advice = "\nTo enable backups anyway, add -force." if passed else ""
            listed = "\n".join(errors[:_SHOWN_HOSTS])
            raise InvalidRequestError(
                f"the destination failed its test, so nothing changed.\n{listed}{advice}"
            )
        notes = sorted({f"Host {name}: {result.note}" for name, result in results if result.note})
        return BackupsEnabled(hosts=sorted(passed), warnings=errors + notes)

    async def _check_node(self, node: Node, request: StorageCheck) -> TaskResult:
        storage = request.storage
        if withholds_key(self._core.snapshot()):
            if needs_storage_key(node):
                return TaskResult(note="upgrade it, or its data cannot be backed up")
            request = replace(request, storage=storage.without_key())
        signed = await self._in_thread(partial(_signed_checks, storage, request.id), storage)
        return await self._router.call(
            methods.CHECK_NODE, replace(request, node_id=node.id, signed=signed)
        )


def _signed_checks(storage: Storage, check_id: str) -> list[SignedRequest]:
    key = layout.directory(storage, layout.CHECKS) + check_id
    content = check_id.encode()
    upload = {
        signed_requests.DIGEST: hashlib.sha256(content).hexdigest(),
        "content-md5": base64.b64encode(
            hashlib.md5(content, usedforsecurity=False).digest()
        ).decode(),
    }
    sign = partial(signed_requests.sign, storage)
    return [sign("PUT", key, {}, upload), sign("GET", key), sign("DELETE", key)]


def _place(storage: Storage) -> tuple[str, str]:
    return storage.url, storage.endpoint


def check_change(change: BackupChange) -> None:
    """Raise InvalidRequestError for an invalid field."""
    errors = list(schedule_errors(change.schedule)) if change.schedule else []
    errors += layout.storage_errors(change.storage) if change.storage else ()
    errors += key_errors(change.keys) if change.keys else ()
    if errors:
        raise InvalidRequestError(errors[0])
    try:
        if change.storage and change.storage.ca_pem:
            x509.load_pem_x509_certificates(change.storage.ca_pem.encode())
    except ValueError, x509.InvalidVersion:
        raise InvalidRequestError("the storage's CA file has an invalid certificate") from None


def _with_region(storage: Storage) -> Storage:
    region = layout.open_bucket(storage).region(layout.directory(storage, layout.STATE))
    return replace(storage, region=region or storage.region or layout.DEFAULT_REGION)
