"""Dynamic host volume plugins: the built-in ones, and executables that implement Nomad's plugin protocol.

An executable in the plugin directory is run with one argument (`fingerprint`, `create` or `delete`) and DHV_*
environment variables. It prints JSON to stdout: {"version"}, {"path", "bytes"} or {"error"}. If it times out or
exceeds the output limit, its whole process group is killed. Background processes that it starts must not keep its
output open.
"""

import asyncio
import contextlib
import errno
import os
import posixpath
import re
import signal
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

import msgspec

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes import preview_disks
from nomadpy.agent.volumes.preview_disks import PreviewDisk
from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN, is_chaos_preview_job
from nomadpy.runtime import logs
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError
from nomadpy.runtime.files.atomic_file import sync_path
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.programs import start_async

log = logs.get(__name__)

MKDIR = "mkdir"
MKDIR_VERSION = "0.0.1"
DEFAULT_MODE = 0o700
FINGERPRINT_TIMEOUT_S = 5.0
WORK_TIMEOUT_S = 60.0
ANSWER_BYTES = 64 * 1024

_REMOVED = ".removed"
_KEPT_ENVIRONMENT = ("PATH", "HOME", "LANG", "LC_ALL", "TMPDIR")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_VERSION = re.compile(r"v?\d+(\.\d+)*[-+.0-9A-Za-z~]*")
_MAX_ID = (1 << 32) - 2
_SHOWN_BYTES = 500
_LAST_WAIT_S = 5.0


class VolumePluginError(DefiniteError):
    """A volume plugin operation failed."""

    code = "volume-plugin"


class Made(msgspec.Struct, frozen=True, kw_only=True):
    """A created volume. path: absolute. capacity_bytes: 0 for no limit."""

    path: str
    capacity_bytes: int = 0


class VolumePlugin(Protocol):
    """Creates and deletes volumes. Both operations are idempotent."""

    @property
    def version(self) -> str:
        """The version that the node advertises."""
        ...

    async def create(self, volume: VolumeRecord, node_id: str, *, is_new: bool) -> Made:
        """Create the volume, or verify that it exists. is_new: False when restoring after an agent restart.

        Raises VolumePluginError, InvalidRequestError for parameters it cannot use."""
        ...

    async def delete(self, volume: VolumeRecord, node_id: str) -> None:
        """Delete the volume and its data, if it exists. Raises VolumePluginError."""
        ...


class MkdirParameters(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of a `mkdir` volume. mode: permission bits. uid, gid: None for the agent's own."""

    mode: int = DEFAULT_MODE
    uid: int | None = None
    gid: int | None = None

    @classmethod
    def parse(cls, parameters: Mapping[str, str]) -> MkdirParameters:
        """Parse a volume's string parameters; mode is octal. Raises InvalidRequestError."""
        unknown = sorted(set(parameters) - {"mode", "uid", "gid"})
        if unknown:
            raise InvalidRequestError(
                f"unknown mkdir parameter {unknown[0]!r}: use mode, uid or gid"
            )
        mode = parameters.get("mode", "")
        if mode and not re.fullmatch(r"(0o?)?[0-7]{1,4}", mode):
            raise InvalidRequestError(f"mode {mode!r} is not an octal number up to 7777")
        return cls(
            mode=int(mode.removeprefix("0o"), 8) if mode else DEFAULT_MODE,
            uid=_owner(parameters, "uid"),
            gid=_owner(parameters, "gid"),
        )


class MkdirPlugin:
    """Creates `<volumes_dir>/<volume id>` for each volume, with the mode and owner from its parameters."""

    version = MKDIR_VERSION

    def __init__(self, volumes_dir: Path) -> None:
        self._volumes_dir = volumes_dir

    async def create(self, volume: VolumeRecord, node_id: str, *, is_new: bool) -> Made:  # noqa: ARG002
        """See VolumePlugin. A missing directory is not recreated after a restart, because that would hide data loss."""
        parsed = MkdirParameters.parse(volume.parameters)
        path = self._volumes_dir / volume.id
        try:
            await asyncio.to_thread(_create_directory if is_new else _find, path, parsed)
        except OSError as cause:
            raise VolumePluginError(f"mkdir: {path}: {cause.strerror}") from cause
        return Made(path=str(path))

    async def delete(self, volume: VolumeRecord, node_id: str) -> None:  # noqa: ARG002
        """See VolumePlugin."""
        try:
            await asyncio.to_thread(_remove, self._volumes_dir, volume.id)
        except OSError as cause:
            raise VolumePluginError(f"mkdir: cannot remove: {cause}") from cause


class PreviewDiskPlugin:
    """Like `mkdir`, but inside a PreviewDisk. It accepts only the volumes of `chaos -preview`."""

    version = "0.0.1"

    def __init__(self, volumes_dir: Path) -> None:
        self._volumes_dir = volumes_dir

    async def create(self, volume: VolumeRecord, node_id: str, *, is_new: bool) -> Made:
        """See VolumePlugin."""
        # A preview's volumes have the same prefix as its jobs.
        if not is_chaos_preview_job(volume.name):
            raise InvalidRequestError(
                f"plugin {PREVIEW_DISK_PLUGIN} is reserved for `nomadpy chaos -preview`; use {MKDIR} for {volume.name!r}"
            )
        parsed = MkdirParameters.parse(volume.parameters)
        disk = PreviewDisk(self._volumes_dir / volume.id)
        try:
            await asyncio.to_thread(disk.directory.mkdir, mode=0o711, exist_ok=True)
            async with disk.locked():
                if is_new:
                    await asyncio.to_thread(disk.format)
                await asyncio.to_thread(disk.power_on)
                await asyncio.to_thread(_create_directory if is_new else _find, disk.data, parsed)
        except OSError as cause:
            if not volume.path:
                await self.delete(volume, node_id)
            raise VolumePluginError(
                f"{PREVIEW_DISK_PLUGIN}: {cause}. It requires mkfs.ext4, loop devices and an agent that runs as root"
            ) from cause
        return Made(path=str(disk.data))

    async def delete(self, volume: VolumeRecord, node_id: str) -> None:  # noqa: ARG002
        """See VolumePlugin."""
        disk = PreviewDisk(self._volumes_dir / volume.id)
        if not await asyncio.to_thread(disk.directory.exists):
            return
        try:
            async with disk.locked():
                await asyncio.to_thread(disk.power_off)
                await asyncio.to_thread(_remove, self._volumes_dir, volume.id)
        except OSError as cause:
            raise VolumePluginError(f"{PREVIEW_DISK_PLUGIN}: cannot remove: {cause}") from cause


class ExternalPlugin:
    """A plugin executable. The caller must serialize operations on each volume."""

    def __init__(self, path: Path, volumes_dir: Path, node_pool: str, version: str) -> None:
        self._path = path
        self._volumes_dir = volumes_dir
        self._node_pool = node_pool
        self.version = version

    async def create(self, volume: VolumeRecord, node_id: str, *, is_new: bool) -> Made:  # noqa: ARG002
        """See VolumePlugin. The plugin also runs after a restart, because it may have to remount the volume."""
        variables = {
            **self._variables(volume, node_id),
            "DHV_CAPACITY_MIN_BYTES": str(volume.capacity_min_bytes),
            "DHV_CAPACITY_MAX_BYTES": str(volume.capacity_max_bytes),
        }
        raw = await execute(self._path, "create", variables, WORK_TIMEOUT_S)
        response = _decode(self._path.name, raw, _Created)
        if not os.path.isabs(response.path) or not await asyncio.to_thread(
            os.path.isdir, response.path
        ):
            raise VolumePluginError(
                f"plugin {self._path.name} returned a path that is not a directory: {response.path!r}"
            )
        if response.bytes < 0:
            raise VolumePluginError(
                f"plugin {self._path.name} returned an invalid size of {response.bytes} bytes"
            )
        return Made(path=posixpath.normpath(response.path), capacity_bytes=response.bytes)

    async def delete(self, volume: VolumeRecord, node_id: str) -> None:
        """See VolumePlugin."""
        variables = {**self._variables(volume, node_id), "DHV_CREATED_PATH": volume.path}
        await execute(self._path, "delete", variables, WORK_TIMEOUT_S)

    def _variables(self, volume: VolumeRecord, node_id: str) -> dict[str, str]:
        return {
            "DHV_VOLUMES_DIR": str(self._volumes_dir),
            "DHV_PLUGIN_DIR": str(self._path.parent),
            "DHV_NAMESPACE": volume.namespace,
            "DHV_VOLUME_NAME": volume.name,
            "DHV_VOLUME_ID": volume.id,
            "DHV_NODE_ID": node_id,
            "DHV_NODE_POOL": self._node_pool,
            "DHV_PARAMETERS": msgspec.json.encode(volume.parameters).decode(),
        }


class _Versioned(msgspec.Struct):
    version: str


class _Created(msgspec.Struct):
    path: str
    bytes: int = 0


class _Failed(msgspec.Struct):
    error: str = ""


async def find_plugins(
    volumes_dir: Path, plugin_dir: Path, node_pool: str
) -> dict[str, VolumePlugin]:
    """Return the plugins by ID: the built-in ones, and every executable that responds to `fingerprint`."""
    plugins: dict[str, VolumePlugin] = {MKDIR: MkdirPlugin(volumes_dir)}
    if await asyncio.to_thread(preview_disks.is_supported):
        plugins[PREVIEW_DISK_PLUGIN] = PreviewDiskPlugin(volumes_dir)
    paths = await asyncio.to_thread(_executables, plugin_dir)
    versions = await asyncio.gather(*(_fingerprint(path) for path in paths))
    for path, version in zip(paths, versions, strict=True):
        if version:
            plugins[path.name] = ExternalPlugin(path, volumes_dir, node_pool, version)
    return plugins


async def execute(
    path: Path, operation: str, variables: Mapping[str, str], timeout_s: float
) -> bytes:
    """Run a plugin and return its stdout. Raises VolumePluginError with the plugin's error message."""
    inherited = {name: os.environ[name] for name in _KEPT_ENVIRONMENT if name in os.environ}
    try:
        process = await start_async(
            str(path),
            operation,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={**inherited, **variables, "DHV_OPERATION": operation},
            start_new_session=True,
        )
    except (OSError, ValueError) as cause:
        raise VolumePluginError(f"cannot run plugin {path.name}: {cause}") from cause
    try:
        async with asyncio.timeout(timeout_s), asyncio.TaskGroup() as group:
            out = group.create_task(_read(process, process.stdout), name=f"stdout of {path.name}")
            err = group.create_task(_read(process, process.stderr), name=f"stderr of {path.name}")
            code = await process.wait()
    except TimeoutError as cause:
        await _kill(process)
        raise VolumePluginError(
            f"plugin {path.name}: {operation} timed out after {timeout_s:g} seconds"
        ) from cause
    except asyncio.CancelledError:
        await _kill(process)
        raise
    stdout, stderr = out.result(), err.result()
    log.debug(
        "volume plugin finished",
        plugin=path.name,
        operation=operation,
        code=code,
        stdout=_excerpt(stdout),
        stderr=_excerpt(stderr),
    )
    if len(stdout) > ANSWER_BYTES or len(stderr) > ANSWER_BYTES:
        raise VolumePluginError(
            f"plugin {path.name}: {operation} wrote more than {ANSWER_BYTES} bytes"
        )
    if code != 0:
        message = _error_in(stdout) or _excerpt(stderr) or _excerpt(stdout)
        raise VolumePluginError(
            f"plugin {path.name}: {operation} failed with code {code}: {message}"
        )
    return stdout


async def _read(process: asyncio.subprocess.Process, stream: asyncio.StreamReader | None) -> bytes:
    """Return a plugin's output. A plugin that exceeds the size limit is killed."""
    assert stream is not None
    data = b""
    while chunk := await stream.read(ANSWER_BYTES):
        # Keep reading to EOF: `process.wait()` does not return while a pipe is paused with a full buffer.
        if len(data) <= ANSWER_BYTES:
            data += chunk
        if len(data) > ANSWER_BYTES:
            _signal(process)
    return data


async def _kill(process: asyncio.subprocess.Process) -> None:
    _signal(process)
    # A process that left the group may keep the output open, so do not wait for it.
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_LAST_WAIT_S):
            await process.wait()


def _signal(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


async def _fingerprint(path: Path) -> str:
    """Return a plugin's version, or "" if it fails."""
    try:
        raw = await execute(path, "fingerprint", {}, FINGERPRINT_TIMEOUT_S)
        version = _decode(path.name, raw, _Versioned).version
        if not _VERSION.fullmatch(version):
            raise VolumePluginError(f"plugin {path.name}: {version!r} is not a valid version")
    except VolumePluginError as cause:
        log.warning("skipping host volume plugin", plugin=path.name, error=cause.message)
        return ""
    return version


def _executables(plugin_dir: Path) -> list[Path]:
    try:
        entries = sorted(plugin_dir.iterdir())
    except FileNotFoundError:
        return []
    except OSError as cause:
        log.warning("failed to list host volume plugins", path=plugin_dir, error=str(cause))
        return []
    executables: list[Path] = []
    for path in entries:
        if not path.is_file() or not os.access(path, os.X_OK):
            continue
        if path.name in (MKDIR, PREVIEW_DISK_PLUGIN) or not _NAME.fullmatch(path.name):
            log.warning("host volume plugin has an invalid name", path=path)
            continue
        executables.append(path)
    return executables


def _decode[T: msgspec.Struct](plugin: str, raw: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(raw, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as cause:
        raise VolumePluginError(
            f"plugin {plugin} returned invalid output {_excerpt(raw)!r}: {cause}"
        ) from cause


def _error_in(raw: bytes) -> str:
    try:
        return msgspec.json.decode(raw, type=_Failed).error
    except msgspec.MsgspecError, UnicodeDecodeError:
        return ""


def _excerpt(raw: bytes) -> str:
    return raw[-_SHOWN_BYTES:].decode("utf-8", "replace").strip()


def _owner(parameters: Mapping[str, str], name: str) -> int | None:
    text = parameters.get(name, "")
    if not text:
        return None
    if not re.fullmatch(r"[0-9]{1,10}", text) or int(text) > _MAX_ID:
        raise InvalidRequestError(f"{name} {text!r} is not a numeric user or group ID")
    return int(text)


def _create_directory(path: Path, parameters: MkdirParameters) -> None:
    new = True
    try:
        path.mkdir(mode=0o700)
    except FileExistsError:
        new = False
    dir_fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        # Set the owner first, because chown clears setuid and setgid. Then set the mode, ignoring the umask.
        os.fchown(
            dir_fd,
            -1 if parameters.uid is None else parameters.uid,
            -1 if parameters.gid is None else parameters.gid,
        )
        os.fchmod(dir_fd, parameters.mode)
        # The node records the volume next, and never recreates a directory that is missing.
        os.fsync(dir_fd)
        sync_path(path.parent)
    except OSError:
        if new:
            path.rmdir()
        raise
    finally:
        os.close(dir_fd)


def _find(path: Path, _parameters: MkdirParameters) -> None:
    os.close(os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW))


def _remove(volumes_dir: Path, volume_id: str) -> None:
    """Rename the directory first, so that deletion is atomic. `leftovers` finds any deletion that a crash interrupted."""
    trash_path = volumes_dir / _REMOVED / volume_id
    if exists(trash_path):
        remove_tree(trash_path)
    try:
        (volumes_dir / volume_id).lstat()
        trash_path.parent.mkdir(mode=0o700, exist_ok=True)
        os.rename(volumes_dir / volume_id, trash_path)
    except FileNotFoundError:
        return
    except OSError as cause:
        if cause.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        # A full disk may have no space for the new name.
        trash_path = volumes_dir / volume_id
    remove_tree(trash_path)


def leftovers(volumes_dir: Path) -> list[Path]:
    """List directories whose deletion was interrupted."""
    try:
        return sorted((volumes_dir / _REMOVED).iterdir())
    except OSError:
        return []


def remove_leftovers(paths: list[Path]) -> None:
    """Remove what `leftovers` found."""
    for path in paths:
        try:
            remove_tree(path)
        except OSError as cause:
            log.warning("deleted volume is still on disk", path=path, error=str(cause))
