"""ClientRunFile.ReadLog: read the stdout of a run's task for a server, which has checked the caller's access."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from nomadpy.agent.alloc_dir.printed import PrintedOutput
from nomadpy.agent.alloc_dir.run_directories import open_regular
from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.drivers.supervisor.rotation import indexes
from nomadpy.agent.rpc_registry import Registry
from nomadpy.models.calls.runs import LOG_PIECE_BYTES, LogPiece, LogPosition, NodeLogRead
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import run_files
from nomadpy.runtime.errors import NotFoundError


class LiveStdout:
    """Serves all allocations of a node."""

    def __init__(self, root_of: Callable[[str], str]) -> None:
        """root_of: returns an allocation's directory."""
        self._root_of = root_of

    def serve(self, registry: Registry) -> None:
        """Register this node's method."""
        registry.register(run_files.READ_NODE_LOG, self._read)

    async def _read(self, _: CallContext, request: NodeLogRead) -> LogPiece:
        root = Path(self._root_of(request.alloc_id))
        try:
            return await asyncio.to_thread(read_piece, root, request.task, request.position)
        except OSError as cause:
            raise NotFoundError(f"failed to read the log: {cause.strerror}") from cause


def read_piece(root: Path, task: str, position: LogPosition | None) -> LogPiece:
    """Return what follows a position, or else the task's last start. Blocks, and raises OSError or NotFoundError."""
    prefix = f"{SHARED}/logs/{task}.stdout"
    numbers = indexes(f"{root}/{prefix}")
    if position is None:
        position = LogPosition(*PrintedOutput(root, task).start_of("stdout"))
    elif not numbers:
        raise NotFoundError("the log has been deleted")
    is_cut = False
    # A file is complete if a later one existed before it was read.
    for number in numbers:
        if number < position.file:
            continue
        if number > position.file:
            is_cut = is_cut or position.file not in numbers
            position = LogPosition(number, 0)
        with open_regular(root, f"{prefix}.{number}") as file:
            file.seek(position.offset)
            data = file.read(LOG_PIECE_BYTES)
        if data:
            return LogPiece(
                data=data,
                end=LogPosition(number, position.offset + len(data)),
                has_more=len(data) == LOG_PIECE_BYTES or number != numbers[-1],
                is_cut=is_cut,
            )
    return LogPiece(end=position)
