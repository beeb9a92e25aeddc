"""The leader duty that deletes expired previews: their jobs, then their volumes and variables."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from datetime import datetime
from functools import partial

from nomadpy.feature_state.releases.commands import StackDelete
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.fsm.commands import VariableDelete
from nomadpy.models import calls
from nomadpy.models.access.variable import StoredVariable
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.preview import EXPIRES, is_preview
from nomadpy.models.stacks.variables import MARKER_PREFIX, lock_path, record_path, services_prefix
from nomadpy.pki.roles import Identity
from nomadpy.rpc.dispatch import CallContext
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError
from nomadpy.runtime.event_loop.clock_jumps import has_expired
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.host_volumes.endpoints import HostVolumes
from nomadpy.server.workloads.jobs.writes import JobWrites

log = logs.get(__name__)

INTERVAL_S = 30.0
_Step = Callable[[], Awaitable[object]]


class PreviewExpiry(Duty):
    """The marker variable is deleted last, so a failed step is retried, by this leader or the next."""

    name = "preview-expiry"

    def __init__(self, services: Services, jobs: JobWrites, volumes: HostVolumes) -> None:
        self._core, self._keyring = services.core, services.keyring
        self._jobs, self._volumes = jobs, volumes
        self._caller = CallContext(peer=Identity(role="server", region=self._core.settings.region))

    async def run(self) -> None:
        """See Duty."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self._round()

    @counted
    async def _round(self) -> None:
        snapshot = self._core.snapshot()
        for namespace in snapshot.namespaces():
            for marker in snapshot.variables(namespace.name, MARKER_PREFIX):
                name = marker.path.removeprefix(MARKER_PREFIX)
                try:
                    if is_preview(name) and self._has_expired(marker):
                        await self._delete(name, marker)
                except NomadError as error:
                    log.warning(
                        "failed to expire preview",
                        namespace=namespace.name,
                        stack=name,
                        error=error.message,
                    )

    def _has_expired(self, marker: StoredVariable) -> bool:
        root = self._core.snapshot().root_key(marker.sealed.key_id)
        if root is None:
            raise ConflictError(f"the root key of {marker.path} was removed")
        key = self._keyring.open(root)
        items = self._keyring.decrypt(key, marker.namespace, marker.path, marker.sealed)
        try:
            expiry = datetime.strptime(items.get(EXPIRES, ""), "%Y-%m-%dT%H:%M:%S%z")
        except ValueError:
            raise InvalidRequestError(
                f'"{EXPIRES}" in {marker.path} must be a time such as 2030-01-31T12:00:00Z'
            ) from None
        return has_expired(self._core.clock, marker.modify_time, int(expiry.timestamp()) * SECOND)

    async def _delete(self, name: str, marker: StoredVariable) -> None:
        log.info("deleting expired preview", namespace=marker.namespace, stack=name)
        for step in self._steps(name, marker):
            # A new deployment renews the marker before it changes anything else.
            if self._core.snapshot().variable(marker.namespace, marker.path) != marker:
                return
            await step()

    def _steps(self, name: str, marker: StoredVariable) -> Iterator[_Step]:
        snapshot, namespace, prefix = self._core.snapshot(), marker.namespace, f"{name}-"
        options, propose = WriteOptions(namespace=namespace), self._core.propose
        jobs = list(snapshot.jobs_by_prefix(namespace, prefix))
        for job in jobs:
            purge = calls.JobDeregister(job_id=job.id, purge=True, options=options)
            yield partial(self._jobs.deregister, self._caller, purge)
        if jobs:
            return  # Their tasks have until the next round to stop.
        for variable in snapshot.variables(namespace, services_prefix(name)):
            yield partial(propose, VariableDelete(namespace=namespace, path=variable.path))
        for volume in snapshot.host_volumes(namespace):
            if volume.name.startswith(prefix):
                delete = calls.Write(id=volume.id, options=options)
                yield partial(self._volumes.delete, self._caller, delete)
        for variable in snapshot.variables(namespace, record_path(name)):
            if variable.path in (record_path(name), lock_path(name)):
                yield partial(propose, VariableDelete(namespace=namespace, path=variable.path))
        if snapshot.rows(STACKS).get((namespace, name)):
            yield partial(propose, StackDelete(namespace=namespace, name=name))
        yield partial(
            propose, VariableDelete(namespace=namespace, path=marker.path, cas=marker.modify_index)
        )
