"""Run both ends of rsync over a Peer. Functions block, and raise OSError or CopyError.

rsync only moves contents. It reads descriptors that the sender has opened, and writes numbered files into an empty directory, so
it never sees a tenant's names, links or permissions. The receiver chooses its own options.
"""

import contextlib
import fcntl
import os
import re
import select
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.replicas.protocol import Batch, File, Peer

_CHUNK_BYTES = 256 << 10
_COMPRESSED_HOLES_BYTES = 1 << 20
_START_S = 30.0
_EXIT_S = 1.0
_CHECK_S = 0.1
# In place of ssh: print the remote command, and connect rsync to two pipes in the working directory.
_SHELL = (
    "sh -c 'exec 3<./{} 4>./{} 5<&0; echo \"$*\" >&4; cat <&5 >&4 3<&- & exec cat <&3 4>&- 5<&-' sh"
)


def send(peer: Peer, volume_id: str, batch: list[File]) -> str:
    """Send open files, whose numbers are their descriptors. Returns rsync's error, or ""."""
    holes_bytes = sum(max(0, file.size - file.allocated_bytes) for file in batch)
    # rsync sends holes as zeros.
    sparse, compress = holes_bytes > 0, holes_bytes > _COMPRESSED_HOLES_BYTES
    errors: list[str] = []
    with _pipe() as (far_input, near_output), _pipe() as (near_input, far_output):
        shell = _SHELL.format(far_input.fileno(), far_output.fileno())
        names = [str(file.number) for file in batch]
        words = [_flags(sparse, compress), "--copy-links", "--blocking-io", "-e", shell]
        with _running([*words, *names, "peer:./"], errors, cwd=f"/proc/{os.getpid()}/fd"):
            is_started = select.poll()
            is_started.register(near_input)
            command = near_input.readline() if is_started.poll(_START_S * 1000) else b""
            if not (match := re.search(r" -\w*e(\d*\.\w*)", command.decode())):
                raise CopyError("rsync did not start; volume replicas need version 3.1 or later")
            far_input.close()
            far_output.close()
            peer.send(Batch(volume_id, batch, sparse, compress, match[1]))
            _relay(peer, near_input, near_output)
    return "".join(errors)


def receive(peer: Peer, batch: Batch, directory: Path, has_space: Callable[[], bool]) -> str:
    """Replace the files in a directory, and return rsync's error, or "". Stops as soon as space runs out."""
    flags = f"{_flags(batch.sparse, batch.compress)}e{batch.capabilities}"
    words = ["--server", flags, "--partial", ".", "./"]
    errors: list[str] = []
    is_over, is_full = threading.Event(), threading.Event()

    def watch_space() -> None:
        while not is_over.wait(_CHECK_S):
            if not has_space():
                is_full.set()
                process.terminate()

    with (
        _pipe() as (far_input, near_output),
        _pipe() as (near_input, far_output),
        _running(words, errors, cwd=directory, stdin=far_input, stdout=far_output) as process,
    ):
        far_input.close()
        far_output.close()
        threading.Thread(target=watch_space, daemon=True).start()
        try:
            is_complete = _relay(peer, near_input, near_output)
        finally:
            is_over.set()
    if is_full.is_set():
        raise CopyError(f"the disk of {directory} became too full; free some space", "space")
    if not is_complete:
        raise CopyError("".join(errors) or "rsync exited early")
    return "".join(errors)


def _flags(sparse: bool, compress: bool) -> str:
    return f"-I{'S' if sparse else ''}{'z' if compress else ''}"


@contextlib.contextmanager
def _pipe() -> Iterator[tuple[IO[bytes], IO[bytes]]]:
    read_fd, write_fd = os.pipe()
    with contextlib.suppress(OSError):
        fcntl.fcntl(read_fd, fcntl.F_SETPIPE_SZ, _CHUNK_BYTES)
    with open(read_fd, "rb", buffering=0) as reader, open(write_fd, "wb", buffering=0) as writer:
        yield reader, writer


@contextlib.contextmanager
def _running(
    words: list[str], errors: list[str], **options: Any
) -> Iterator[subprocess.Popen[Any]]:
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL} | options
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(["rsync", *words], stderr=log, **options)
        try:
            yield process
            process.wait()
        finally:
            # Once its input has ended, a receiving rsync saves the partial file and exits.
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_EXIT_S)
            process.kill()
            process.wait()
        if process.returncode:
            log.seek(0)
            text = " ".join(log.read(500).decode(errors="replace").split())
            errors.append(f"rsync exited with status {process.returncode}: {text}")


def _relay(peer: Peer, source: IO[bytes], sink: IO[bytes]) -> bool:
    """Copy in both directions until an empty frame ends each. Returns False if data keeps coming after rsync has exited."""

    def upload() -> None:
        with contextlib.suppress(OSError, ValueError), source:
            while data := source.read(_CHUNK_BYTES):
                peer.write(data)
            peer.write(b"")

    thread = threading.Thread(target=upload, daemon=True)
    thread.start()
    unread_bytes = 0
    with sink:
        while rest := memoryview(peer.read()):
            with contextlib.suppress(BrokenPipeError):
                while rest:
                    rest = rest[sink.write(rest) :]
            if (unread_bytes := unread_bytes + len(rest)) > _CHUNK_BYTES:
                return False
    thread.join()
    return True
