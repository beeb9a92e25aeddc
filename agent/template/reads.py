"""Read template inputs: variables and services with the task's identity, and files from its directories."""

import asyncio
import errno
import os
import re
from collections.abc import Callable
from pathlib import Path

import msgspec

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths, is_within
from nomadpy.agent.alloc_dir.safe_directories import pinned_file
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.template.consul_reads import BuiltinConsulReads
from nomadpy.agent.template.host_addresses import read_host_addresses
from nomadpy.agent.template.paths import place, through_alloc_mount
from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.agent.template.watches import Read, Reading
from nomadpy.agent.variable_access import explain_denial
from nomadpy.jobspec.template.inputs import CONSUL_KINDS, VAULT_KINDS, Input, Kind
from nomadpy.jobspec.template.limits import MAX_FILE
from nomadpy.models import calls
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import service_registrations, variables
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError

_METHODS: dict[Kind, Method[calls.Read, Answer]] = {
    "variable": variables.GET,
    "variables": variables.LIST,
    "service": service_registrations.GET_SERVICE,
    "services": service_registrations.LIST,
}
FILES_S = 2.0
"""How often files are polled."""

VaultReader = Callable[[HookedTask, Read], Read]
"""Returns a task's Vault reader, given its variable reader. Raises SetupError if the task cannot use Vault."""
ConsulReader = Callable[[HookedTask], tuple[object, Read]]
"""Returns the permission key and the reader of a task's inputs from an external Consul."""


class TaskReads:
    """Reads template inputs on behalf of one task."""

    def __init__(
        self,
        subject: HookedTask,
        directories: TaskDirectories,
        settings: TemplateSettings,
        vault: VaultReader,
        consul: ConsulReader | None = None,
    ) -> None:
        self._consul = consul
        self._subject = subject
        self._directories = directories
        self._settings = settings
        self._vault = vault

    def of(self, wanted: Input) -> tuple[object, Read]:
        """Return an input's permission key and its reader. Allocations of one task group have the same permissions."""
        alloc, task = self._subject.alloc, self._subject.task.name
        if wanted.kind == "file":
            return (alloc.id, task), self._file
        if wanted.kind in VAULT_KINDS:
            return (alloc.id, task), self.vault()
        if wanted.kind == "interfaces":
            return None, read_host_addresses
        key = (alloc.namespace, alloc.job_id, alloc.task_group, task)
        if wanted.kind not in CONSUL_KINDS:
            return key, self._cluster
        if self._consul is not None:
            return self._consul(self._subject)
        return key, BuiltinConsulReads(self._subject, self._settings.query_s).read

    def vault(self) -> Read:
        """Return the reader of Vault secrets. Raises SetupError if the task cannot use Vault."""
        return self._vault(self._subject, self._cluster)

    async def _cluster(self, wanted: Input, index: int) -> Reading:
        options = QueryOptions(
            namespace=wanted.namespace,
            min_index=index,
            wait_ns=round(self._settings.query_s * 1e9) if index else 0,
            prefix=wanted.name if wanted.kind == "variables" else "",
        )
        request = calls.Read(
            id=wanted.name if wanted.kind in ("variable", "service") else "",
            options=options,
            flags={"choose": wanted.choose} if wanted.choose else {},
        )
        try:
            reply = await self._subject.read(_METHODS[wanted.kind], request)
        except PermissionDeniedError as cause:
            if wanted.kind != "variable":
                raise
            reason = explain_denial(self._subject.alloc, wanted.name, wanted.namespace)
            raise PermissionDeniedError(reason) from cause
        except NotFoundError as cause:
            # Without an index, the error means that the task's identity is missing, not the variable.
            if wanted.kind != "variable" or "index" not in cause.details:
                raise
            return Reading(value=None, index=int(cause.details["index"]))
        return Reading(value=msgspec.json.decode(reply.body), index=reply.index)

    async def _file(self, dependency: Input, index: int) -> Reading:
        if index:
            await asyncio.sleep(FILES_S)
        data = await self.file(dependency.name)
        text = None if data is None else data.decode("utf-8", "surrogateescape")
        return Reading(value=text, index=1)

    async def file(self, path: str) -> bytes | None:
        """Return a file's contents, or None if it is missing. Raises InvalidRequestError if it is off limits or too large."""
        subject = self._subject
        mounted = through_alloc_mount(path, subject.task.driver, subject.paths)
        location = place(mounted, subject.task.name, subject.paths)
        outside = Path(path)
        is_own = location and is_within(path, os.path.dirname(subject.paths.task))
        on_host = self._settings.host_files and outside.is_absolute() and not is_own
        data: bytes | None
        try:
            if on_host and await _is_file(outside):
                data = await asyncio.to_thread(_start_of, outside, self._settings.private)
            elif location is None:
                raise InvalidRequestError(f"file {path!r} is outside the task's directories")
            else:
                data = await self._directories.read(
                    subject.alloc.id, location.folder, location.name
                )
        except OSError as cause:
            raise InvalidRequestError(f"file {path!r} cannot be read: {cause.strerror}") from cause
        # Directory reads are capped at this size, so the file may have been truncated.
        if data is not None and len(data) >= MAX_FILE:
            raise InvalidRequestError(
                f"file {path!r} is too large: templates can only read files smaller than {MAX_FILE >> 20} MiB"
            )
        return data


async def _is_file(path: Path) -> bool:
    return await asyncio.to_thread(path.is_file)


def _start_of(path: Path, private: PrivatePaths) -> bytes:
    with pinned_file(os.path.realpath(path), "/") as pinned:
        real = os.readlink(pinned)
        # /proc has the environments of the agent and of other tasks.
        if private.resolved().is_secret(real) or re.match(r"/proc/[0-9]+/", real):
            raise OSError(errno.EACCES, "it is private to the agent or the host")
        with open(pinned, "rb") as file:
            return file.read(MAX_FILE)
