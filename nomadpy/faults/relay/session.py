"""Run an allocation's relay for as long as an exploration's stream is open."""

import asyncio
import contextlib
import sys
from collections import Counter
from typing import TYPE_CHECKING

from nomadpy.faults.control.service_targets import Target, targets_of
from nomadpy.models.jobs.preview import is_chaos_preview_job
from nomadpy.rpc.caller import Stream
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, NomadError, NotFoundError

if TYPE_CHECKING:
    from nomadpy.agent.runner.alloc_runner import AllocRunner

MAX_RELAYS = 32
"""Per namespace and node, because each is a process outside the namespace's quota."""
_EXIT_S = 15.0
_POLL_S = 0.2
_MAX_ERROR = 300


async def serve(runner: AllocRunner | None, stream: Stream, counts: Counter[str]) -> None:
    """Pass messages between the stream and a new relay until either ends. Raises NomadError.

    counts: the node's relays by namespace.
    """
    if runner is None:
        raise NotFoundError("the allocation is not on this node")
    if not is_chaos_preview_job(runner.alloc.job_id):
        raise InvalidRequestError("only the previews of `nomadpy chaos` can have a relay")
    targets = await targets_of("cut", runner)
    if len(targets) != 1:
        raise InvalidRequestError(
            f"a relay needs one network for the whole allocation, but it has {len(targets)}"
        )
    namespace = runner.alloc.namespace
    if counts[namespace] >= MAX_RELAYS:
        raise InvalidRequestError(f"a namespace is limited to {MAX_RELAYS} relays on one node")
    counts[namespace] += 1
    try:
        await _run(targets[0], stream)
    finally:
        counts[namespace] -= 1


async def _run(target: Target, stream: Stream) -> None:
    command = ["-P", "-m", "nomadpy.faults.relay.process", target.path, str(target.inode)]
    try:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
    except OSError as error:
        raise DefiniteError(f"the relay did not start: {error.strerror}") from error
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        async with asyncio.TaskGroup() as tasks:
            ends = [
                tasks.create_task(_to_relay(stream, process.stdin), name="relay-input"),
                tasks.create_task(_from_relay(process.stdout, stream), name="relay-output"),
                tasks.create_task(_watch(target), name="relay-target"),
            ]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for end in ends:
                end.cancel()
    except ExceptionGroup as errors:
        if isinstance(errors.exceptions[0], NomadError):
            raise errors.exceptions[0] from None
        raise
    finally:
        process.stdin.close()
        await _await_exit(process)


async def _to_relay(stream: Stream, relay: asyncio.StreamWriter) -> None:
    while (message := await stream.receive()) is not None:
        relay.write(message + b"\n")
        # The other task reports why a relay has exited.
        with contextlib.suppress(ConnectionError):
            await relay.drain()


async def _from_relay(relay: asyncio.StreamReader, stream: Stream) -> None:
    reason = "it was killed"
    async for line in relay:
        if line.startswith(b"{"):
            await stream.send(line)
        else:
            reason = line.decode(errors="replace").strip()[:_MAX_ERROR]
    raise DefiniteError(f"the relay exited: {reason}")


async def _watch(target: Target) -> None:
    while True:
        await asyncio.sleep(_POLL_S)
        if not target.is_current():
            raise DefiniteError("the allocation's network is gone")


async def _await_exit(process: asyncio.subprocess.Process) -> None:
    """Keep reading, because a relay that is blocked on its output cannot remove its rules."""
    assert process.stdout is not None
    try:
        async with asyncio.timeout(_EXIT_S):
            await process.stdout.read()
            await process.wait()
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
