"""Run restic against the repository of one volume name, or of a whole namespace.

A snapshot's host name is a digest of the volume's name, so that restic finds its parent snapshot after a move. Its tags are the
volume's ID, the reason for the backup, and whether it is a point-in-time copy.
"""

import asyncio
import contextlib
import functools
import hashlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import quote

import msgspec
import psutil

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.agent.protection.helpers import go_environment, wait_or_kill
from nomadpy.agent.volumes.backups.confine import MOUNTS_VARIABLE
from nomadpy.agent.volumes.backups.errors import UNDECRYPTABLE, BackupError
from nomadpy.agent.volumes.backups.fidelity import INEXACT_TAG
from nomadpy.agent.volumes.backups.replace_files import create_staging
from nomadpy.agent.volumes.backups.storage_settings import ENDPOINT_VARIABLE, OUTAGE_WAIT_S
from nomadpy.config.integrations.cluster_settings import CA_VARIABLE
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop.clock_jumps import is_future
from nomadpy.runtime.network.http_proxy import ProxyRule
from nomadpy.runtime.units import SECOND
lazy from nomadpy.agent.volumes.backups import stale_locks
lazy from nomadpy.agent.volumes.backups.repair import Repair
lazy from nomadpy.backups import outages
lazy from nomadpy.backups.s3 import StorageError

log = logs.get(__name__)

LOCK_WAIT_S = 900.0
RESTORE_LOCK_WAIT_S = 30.0
_HAS_KEYS = "repository already contains keys"
_LOCK_RETRY_S = 5.0
_READ_ONLY = "NOMADPY_READ_ONLY"
_READS = ("cat", "snapshots", "restore")
_EXIT_GRACE_S = 10.0
_ERROR_BYTES = 4096
_INHERITED = ("PATH", "HOME", "TMPDIR", "SSL_CERT_FILE", "SSL_CERT_DIR")
_CONFINE = str(Path(__file__).with_name("confine.py"))
_AWS = re.compile(
    r"^s3:(?:https://|//)?s3(?:\.dualstack)?(?:[.-][a-z]{2}-[a-z]+-\d+)?\.amazonaws\.com/"
)
_EPOCH = datetime.fromtimestamp(0, UTC)
_CONSISTENT = "consistent"
_EXIT_INCOMPLETE = 3
_VANISHED = re.compile(
    rb"(error|scan|can not obtain).*no such file or directory\s*"
    rb"|Warning: (at least one source file|failed to read all source data).*"
)
_CANNOT_LOCK = re.compile(r"unable to create lock|invalid lock file|already locked")
_DAMAGED_SNAPSHOT = "Error loading snapshot"
_NOT_DELETED = re.compile(r"unable to remove \S*snapshot")
_NO_REPOSITORY = re.compile(
    r"unable to open config file: .*(does not exist|no such file|not found|NoSuchKey)"
    r"|repository does not exist",
    re.IGNORECASE,
)

Lock = Callable[[str], contextlib.AbstractAsyncContextManager[object]]
"""Excludes everyone else from creating or repairing the repository with this name."""

_failed_pids = deque[int](maxlen=100)
_locks_seen: dict[str, dict[str, float]] = {}
"""When each lock was first listed, in loop time, by repository and lock ID."""


_ORDER = "order="
"""Tags a backup that was taken after one with a later date, with the time by which it sorts."""


class _Snapshot(msgspec.Struct):
    id: str
    time: str
    tags: list[str] | None = None


async def restic_version() -> str:
    """Return the installed version, or "" if there is none."""
    program = shutil.which("restic")
    try:
        words = (await _run([program, "version"], {}, ""))[0].split() if program else []
    except BackupError:
        return ""
    return words[1].decode() if len(words) > 1 else ""


def read_only(block: VolumeBackupsBlock) -> VolumeBackupsBlock:
    """Return settings with which a repository is never changed, repaired or even locked."""
    return msgspec.structs.replace(block, environment={**block.environment, _READ_ONLY: "1"})


class Repository:
    """The backups of the volumes with one name in one namespace. Every method raises BackupError."""

    def __init__(
        self,
        block: VolumeBackupsBlock,
        cache_dir: Path,
        namespace: str,
        name: str,
        lock: Lock = contextlib.nullcontext,
    ) -> None:
        if not block.repository:
            raise BackupError("the node has no backup repository; check `nomadpy cluster settings`")
        self._block = block
        self._namespace = namespace
        self._lock = lock
        self._listed: list[_Snapshot] = []
        self.outage_wait_s = OUTAGE_WAIT_S
        self._host = ("--host", hashlib.sha256(name.encode()).hexdigest()[:32])
        self._environment = {
            **go_environment(),
            **{name: os.environ[name] for name in _INHERITED if name in os.environ},
            **_proxy_variables(block),
            **block.environment,
            "RESTIC_REPOSITORY": f"{_location(block).rstrip('/')}/{namespace}",
            "RESTIC_PASSWORD_FILE": block.password_file,
            "RESTIC_CACHE_DIR": str(cache_dir),
            "TZ": "UTC",  # restic reads --time as local time.
        }
        if ca_file := block.environment.get("RESTIC_CACERT"):
            # Debian 12's restic ignores that variable.
            self._environment["SSL_CERT_FILE"] = ca_file

    async def backups(self) -> list[VolumeBackup]:
        """Return the backups, oldest first."""
        return await self._own_backups()

    def has_earlier_keys(self, backup_id: str) -> bool:  # noqa: ARG002
        """Whether a listed backup is from before a key rotation."""
        return False

    async def _own_backups(self) -> list[VolumeBackup]:
        return await self._snapshots() or []

    async def ensure(self) -> list[VolumeBackup]:
        """Create the repository if it does not exist, and return the backups."""
        if (backups := await self._snapshots()) is None:
            async with self._lock(self._namespace):
                if not await self._exists():
                    await self._create()
                    backups = []
        return await self._own_backups() if backups is None else backups

    async def _exists(self) -> bool:
        try:
            await self._attempt("cat", "config", "--no-lock")
        except BackupError as error:
            if _NO_REPOSITORY.search(error.message):
                return False
            if UNDECRYPTABLE not in error.message:
                raise
        return True

    async def _create(self) -> None:
        repair = self._repair()
        has_keys = await repair.check_before_init()
        try:
            await self._attempt("init")
        except BackupError as error:
            # An older client takes no lock.
            if await self._exists():
                return
            if _HAS_KEYS not in error.message:
                raise
            await repair.set_aside_unused_keys()
            await self._attempt("init")
        if has_keys:
            await repair.set_aside_conflicting_keys()

    def _repair(self) -> Repair:
        self._check_writable()
        return Repair(self._namespace, self._environment, self._attempt)

    @property
    def is_writable(self) -> bool:
        """Whether backups can be added and deleted."""
        return _READ_ONLY not in self._environment

    def _check_writable(self) -> None:
        if not self.is_writable:
            raise BackupError(
                "the backups are read-only, as in a rehearsal; see `nomadpy backup status`"
            )

    async def back_up(
        self,
        path: str,
        volume_id: str,
        reason: str,
        *,
        consistent: bool = False,
        mounts: str = "",
        capture_id: str = "",
        time_ns: int = 0,
        set_id: str = "",
        contents: str = "",
    ) -> str:
        """Back up a directory, and return the backup's ID. An unreadable file fails the backup, unless it was deleted during the backup.

        consistent: label it as a point-in-time copy. mounts: see confine.py. time_ns: when the directory was captured,
        or 0 if it is read as it is now. contents: see stage.View.
        """
        self._environment[MOUNTS_VARIABLE] = mounts
        # The time identifies the new snapshot. restic keeps microseconds of it.
        time_ns = (time_ns or SystemClock().now_ns()) // 1000 * 1000
        tags = ["--tag", f"volume={volume_id},reason={reason}"]
        if consistent:
            tags += ["--tag", _CONSISTENT]
        if capture_id:
            tags += ["--tag", f"capture={capture_id}"]
        if set_id:
            tags += ["--tag", f"set={set_id}"]
        if contents:
            tags += ["--tag", f"contents={contents}"]
        if is_future(latest_ns := max(map(_order_ns, self._listed), default=0), time_ns):
            tags += ["--tag", f"{_ORDER}{latest_ns + 1}"]
        stamp = ["--time", _restic_time(time_ns)]

        async def created() -> list[str]:
            backups = await self._own_backups()
            return [
                backup.id
                for backup in backups
                if backup.volume_id == volume_id and backup.time == time_ns
            ]

        words = [*self._host, *tags, *stamp, f"./{os.path.basename(path)}"]
        try:
            try:
                await self._restic("backup", *self._reuse_flags(contents), *words, confine=path)
            except BackupError as error:
                if _DAMAGED_SNAPSHOT not in error.message:
                    raise
                # The search for a parent fails at any damaged snapshot, even another volume's. This skips the search.
                await self._restic("backup", "--force", *words, confine=path)
        except BackupError:
            # restic saves a partial snapshot, which must not be restored.
            with contextlib.suppress(BackupError):
                await self.delete(await created())
            raise
        if not (backup_ids := await created()):
            raise BackupError("restic did not create a snapshot")
        return backup_ids[-1]

    def _reuse_flags(self, contents: str) -> list[str]:
        """A capture has new inodes, so restic would read all of it even if a listed snapshot has the same files."""
        same = [row.id for row in self._listed if f"contents={contents}" in (row.tags or ())]
        return ["--ignore-inode", "--parent", same[-1]] if same else []

    async def mark_consistent(self, backup_id: str) -> str:
        """Label a backup as a point-in-time copy, and return its new ID."""
        times = {backup.time for backup in await self._own_backups() if backup.id == backup_id}
        await self._restic("tag", "--add", _CONSISTENT, backup_id)
        for backup in await self._own_backups():
            if backup.consistent and backup.time in times:
                return backup.id
        raise BackupError(f'backup "{backup_id}" was deleted before it could be labeled')

    async def restore(self, backup_id: str, target: Path) -> None:
        """Restore a backup as the only entry of a new directory, and verify its contents."""
        # Without this option, which restic 0.14 lacks, sparse files grow to their full size.
        sparse = ["--sparse"] if b"--sparse" in await self._restic("restore", "--help") else []
        words = ["restore", *sparse, "--verify", "--target", str(target), backup_id]
        await asyncio.to_thread(create_staging, target)
        try:
            await self._restic(*words, wait_s=RESTORE_LOCK_WAIT_S)
        except BackupError as error:
            if not _CANNOT_LOCK.search(error.message):
                raise
            await self._restore_unlocked(words, target, can_wait="already locked" in error.message)

    async def _restore_unlocked(self, words: list[str], target: Path, *, can_wait: bool) -> None:
        """A lost host's lock lasts for 30 minutes, and full storage accepts none. A prune can fail this restore, but not corrupt it."""
        try:
            await self._restic(*words, "--no-lock")
        except BackupError:
            if not can_wait:
                raise
            await asyncio.to_thread(remove_tree, target)
            await asyncio.to_thread(create_staging, target)
            await self._restic(*words)

    async def delete(self, backup_ids: list[str], *, wait_s: float = LOCK_WAIT_S) -> None:
        """Delete backups, and the data that only they use."""
        if backup_ids:
            await self._restic("forget", "--prune", *backup_ids, wait_s=wait_s)

    async def forget(self, backup_ids: list[str]) -> None:
        """Delete backups, but leave their data for `prune`. This does not wait for other backups to finish."""
        if backup_ids:
            await self._restic("forget", *backup_ids, wait_s=2 * _LOCK_RETRY_S)

    async def prune(self) -> None:
        """Delete the data that no backup uses."""
        await self._restic("prune")

    async def size(self, mode: str, *backup_ids: str) -> int:
        """Return the bytes in some or all of the repository's backups, as "restore-size" or "raw-data"."""
        output = await self._restic("stats", "--json", "--mode", mode, *backup_ids)
        if match := re.search(rb'"total_size":(\d+)', output):
            return int(match[1])
        raise BackupError("cannot parse restic's statistics")

    async def check(self, sample_bytes: int | None) -> None:
        """Check the whole repository's structure, and read back a random sample of its data, or with None, all of it."""
        words = ["check", "--with-cache"]
        if sample_bytes != 0:
            words.append(
                f"--read-data-subset={sample_bytes >> 10}K" if sample_bytes else "--read-data"
            )
        # The lock would hold up backups and restores. Without it, they can look like damage.
        before = await self._restic("list", "index", "--no-lock")
        try:
            await self._restic(*words, "--no-lock")
        except BackupError:
            is_in_use = await self._restic("list", "locks", "--no-lock")
            if not is_in_use and sorted(before.split()) == sorted(
                (await self._restic("list", "index", "--no-lock")).split()
            ):
                raise
            await self._restic(*words)

    async def _snapshots(self) -> list[VolumeBackup] | None:
        base = self._block.repository
        if os.path.isabs(base) and not await asyncio.to_thread(os.path.isdir, base):
            # Creating it could put backups on the local disk while a network file system is not mounted.
            raise BackupError(f"the repository directory {base} does not exist; create or mount it")
        try:
            output = await self._restic("snapshots", "--json", "--no-lock", *self._host)
            snapshots = msgspec.json.decode(output, type=list[_Snapshot] | None)
        except BackupError as error:
            if _NO_REPOSITORY.search(error.message):
                return None
            raise
        except msgspec.DecodeError as error:
            raise BackupError(f"cannot parse restic's list of snapshots: {error}") from error
        self._listed = sorted(snapshots or [], key=_order_ns)
        backups = list(map(_backup_of, self._listed))
        misdated = self.misdated()
        for position in reversed(range(len(backups) - 1)):
            if backups[position].id in misdated:
                # A restore must not take it for the newest.
                backups[position] = msgspec.structs.replace(
                    backups[position], time=backups[position + 1].time - 1
                )
        return backups

    def misdated(self) -> set[str]:
        """Return the IDs in the last listing that are dated after its newest backup, and so were given an earlier time.

        Either clock may have been the wrong one, so these must not expire by that time.
        """
        backups = list(map(_backup_of, self._listed))
        return {backup.id for backup in backups if backup.time > backups[-1].time}

    async def _restic(self, *words: str, confine: str = "", wait_s: float = LOCK_WAIT_S) -> bytes:
        """Run a command, and repeat it after a repair if the repository has conflicting keys."""
        try:
            return await self._attempt(*words, confine=confine, wait_s=wait_s)
        except BackupError as error:
            if UNDECRYPTABLE not in error.message:
                raise
            try:
                async with self._lock(self._namespace):
                    await self._repair().set_aside_conflicting_keys()
            except BackupError as cause:
                raise BackupError(
                    f"cannot repair the repository: {self._redacted(cause.message)} ({error.message})"
                ) from None
        return await self._attempt(*words, confine=confine, wait_s=wait_s)

    async def _attempt(self, *words: str, confine: str = "", wait_s: float = LOCK_WAIT_S) -> bytes:
        """Retry while another node has locked the repository."""
        if words[0] not in _READS:
            self._check_writable()
        elif _READ_ONLY in self._environment:
            words = ("--no-lock", *words)
        program = shutil.which("restic")
        if program is None:
            raise BackupError("restic is not installed on the volume's node")
        deadline_s = asyncio.get_running_loop().time() + wait_s
        endpoint = _endpoint(self._environment)
        proxies = ProxyRule.from_environment(self._environment)
        while True:
            try:
                async with outages.watched(endpoint, self.outage_wait_s, proxies):
                    output, warnings = await _run(
                        [program, "--quiet", *words], self._environment, confine
                    )
                break
            except StorageError as error:
                raise BackupError(error.message) from None
            except BackupError as error:
                is_locked = "already locked" in error.message
                if not is_locked or asyncio.get_running_loop().time() >= deadline_s:
                    route = proxies.route(endpoint)
                    message = self._redacted(error.message) + (route and f" (sent{route})")
                    raise BackupError(message) from None
                with contextlib.suppress(BackupError):
                    await self._remove_stale_locks(program, error.message)
            await asyncio.sleep(_LOCK_RETRY_S)
        if warnings := self._redacted(warnings):
            # Some versions of restic exit with 0 after they fail to delete a snapshot.
            if _NOT_DELETED.search(warnings):
                raise BackupError(f"restic failed: {warnings}")
            log.warning("restic printed a warning", repository=self._namespace, warning=warnings)
        return output

    async def _remove_stale_locks(self, program: str, error: str) -> None:
        async def restic(*words: str) -> bytes:
            return (await _run([program, "--quiet", *words], self._environment, ""))[0]

        now_s = SystemClock().now_ns() / SECOND
        host = stale_locks.Host(
            name=socket.gethostname(),
            agent_age_s=now_s - psutil.Process().create_time(),
            failed_pids=_failed_pids,
            has_process=stale_locks.process_exists,
        )
        blocking = stale_locks.named_in(error)
        if blocking and not blocking.looks_expired and not host.is_stale(blocking):
            return
        lock_ids = (await restic("list", "locks", "--no-lock")).decode().split()
        has_stale_lock = False
        for lock_id, watched_s in self._watch_locks(lock_ids).items():
            # `unlock` also skips a lock that is unreadable or has been released.
            with contextlib.suppress(BackupError, ValueError, msgspec.DecodeError):
                text = await restic("cat", "lock", lock_id, "--no-lock")
                lock = msgspec.json.decode(text, type=stale_locks.LockFile)
                age_s = now_s - datetime.fromisoformat(lock.time).timestamp()
                held = stale_locks.HeldLock(lock.hostname, lock.pid, age_s, watched_s)
                if host.is_hazard(held):
                    return
                has_stale_lock |= host.is_stale(held)
        if has_stale_lock:
            await restic("unlock")

    def _watch_locks(self, lock_ids: list[str]) -> dict[str, float]:
        """Record the repository's current locks, and return how long each has been watched."""
        location = self._environment["RESTIC_REPOSITORY"]
        now_s = asyncio.get_running_loop().time()
        earlier = _locks_seen.get(location, {})
        _locks_seen[location] = {lock_id: earlier.get(lock_id, now_s) for lock_id in lock_ids}
        return {lock_id: now_s - seen_s for lock_id, seen_s in _locks_seen[location].items()}

    def _redacted(self, text: str) -> str:
        for value in self._block.environment.values():
            text = text.replace(value, "<redacted>") if len(value) >= 8 else text
        return re.sub(r"//[^/@\s]+@", "//<redacted>@", text)


def _proxy_variables(block: VolumeBackupsBlock) -> dict[str, str]:
    """Return the agent's proxy settings, unless the block has its own."""
    has_own = any(name.upper().endswith("_PROXY") for name in block.environment)
    return {} if has_own else ProxyRule.from_environment().variables()


def _endpoint(environment: dict[str, str]) -> str:
    """Return the URL of the S3 service that restic connects to, or ""."""
    match = re.match(r"s3:(?:(https?:)?//)?([\w.:\[\]-]+)/\w", environment["RESTIC_REPOSITORY"])
    if not match:
        return environment.get(ENDPOINT_VARIABLE, "")
    return f"{match[1] or 'https:'}//{match[2]}"


def _location(block: VolumeBackupsBlock) -> str:
    """Return the repository in a form that Debian 12's restic understands."""
    region = block.environment.get("AWS_DEFAULT_REGION", "")
    if _AWS.match(block.repository) and re.fullmatch(r"[a-z]{2}-[a-z]+-\d+", region):
        # restic replaces an AWS host name with one from a fixed list of regions, or else with us-east-1's. With a port,
        # it keeps the name.
        return _AWS.sub(f"s3:https://s3.dualstack.{region}.amazonaws.com:443/", block.repository)
    # It ignores the variables with a REST server's login.
    user, password = (
        quote(block.environment.get(f"RESTIC_REST_{name}", ""), safe="")
        for name in ("USERNAME", "PASSWORD")
    )
    if not user:
        return block.repository
    return re.sub(r"^(rest:https?://)(?![^/]*@)", rf"\g<1>{user}:{password}@", block.repository)


def _restic_time(time_ns: int) -> str:
    """restic documents whole seconds, but Go's parser also accepts a fraction, which keeps backups in order."""
    seconds, fraction_ns = divmod(time_ns, SECOND)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S}.{fraction_ns // 1000:06}"


def _order_ns(snapshot: _Snapshot) -> int:
    orders = (tag.removeprefix(_ORDER) for tag in snapshot.tags or () if tag.startswith(_ORDER))
    return next(map(int, filter(str.isdecimal, orders)), 0) or _backup_of(snapshot).time


def _backup_of(snapshot: _Snapshot) -> VolumeBackup:
    tags = dict(tag.partition("=")[::2] for tag in snapshot.tags or ())
    return VolumeBackup(
        id=snapshot.id[:8],
        time=(datetime.fromisoformat(snapshot.time) - _EPOCH) // timedelta(microseconds=1) * 1000,
        volume_id=tags.get("volume", ""),
        reason=tags.get("reason", ""),
        consistent=_CONSISTENT in tags,
        capture_id=tags.get("capture", ""),
        set_id=tags.get("set", ""),
        inexact=tags.get(INEXACT_TAG, ""),
    )


async def _run(command: list[str], environment: dict[str, str], confine: str) -> tuple[bytes, str]:
    """Return the output and the warnings."""
    if CA_VARIABLE not in environment:
        return await _execute(command, environment, confine)
    with tempfile.NamedTemporaryFile(prefix="nomadpy-ca-", buffering=0) as file:
        file.write(environment[CA_VARIABLE].encode())
        return await _execute(command, environment | {"SSL_CERT_FILE": file.name}, confine)


@functools.cache
def _light_launcher() -> list[str]:
    """Return a command that only stops restic when the agent exits, or []. Starting Python costs more than most runs of restic."""
    command = [shutil.which("setpriv") or "setpriv", "--pdeathsig", "INT"]
    try:
        subprocess.run([*command, "true"], capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return []
    return command


async def _execute(
    command: list[str], environment: dict[str, str], confine: str
) -> tuple[bytes, str]:
    launcher = [] if confine else await asyncio.to_thread(_light_launcher)
    try:
        process = await asyncio.create_subprocess_exec(
            *(launcher or (sys.executable, "-I", _CONFINE, confine)),
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=environment,
        )
    except OSError as error:
        raise BackupError(f"cannot run restic: {error}") from error
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        output, errors, code = await asyncio.gather(
            process.stdout.read(), _errors(process.stderr), wait_or_kill(process)
        )
    except MemoryError as error:
        raise BackupError(
            f"restic was stopped because {error}; free up or add memory, and try again"
        ) from error
    finally:
        if process.returncode != 0:
            _failed_pids.append(process.pid)
        await _interrupt(process)
    message = " ".join(errors.decode(errors="replace").split())
    if code < 0:
        advice = "; check whether the node ran out of memory" if code == -signal.SIGKILL else ""
        raise BackupError(
            f"restic failed: it was killed by signal {-code}{advice}. {message}".strip()
        )
    if code and (code != _EXIT_INCOMPLETE or message):
        raise BackupError(f"restic failed: {message or f'exit code {code}'}")
    return output, message


async def _errors(stream: asyncio.StreamReader) -> bytes:
    """Return the last lines, other than those about files that were deleted during a backup."""
    kept = partial = b""
    while chunk := await stream.read(_ERROR_BYTES):
        *lines, partial = (partial[-4 * _ERROR_BYTES :] + chunk).split(b"\n")
        kept += b"".join(line + b"\n" for line in lines if not _VANISHED.fullmatch(line))
        kept = kept[-_ERROR_BYTES:]
    return kept + partial


async def _interrupt(process: asyncio.subprocess.Process) -> None:
    """SIGINT lets restic release its lock."""
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                process.send_signal(number)
                async with asyncio.timeout(_EXIT_GRACE_S):
                    await process.wait()
