"""The commands that store, move and delete the contents of run files. The core declares their table, because it checks a run's inputs."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.images import Blob
from nomadpy.state.engine.modules import StateModule
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import run_files


class RunBlobsStore(Command, frozen=True, kw_only=True, omit_defaults=True, tag=136):
    """Record blobs that `nodes` have, within the namespace's quota. alloc_id: the allocation that wrote them, or "".

    owner: the job whose share of the quota they count toward, or "" before log format 15.
    """

    namespace: str
    blobs: list[Blob]
    nodes: list[str]
    limit_bytes: int
    alloc_id: str = ""
    is_stdout: bool = False
    owner: str = ""


class RunBlobsMove(Command, frozen=True, kw_only=True, omit_defaults=True, tag=137):
    """Replace the nodes that keep these blobs."""

    namespace: str
    digests: list[str]
    nodes: list[str]


class RunBlobsDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=138):
    """Delete blobs by namespace and digest, unless they were stored again after `unused_index`."""

    keys: list[tuple[str, str]]
    unused_index: int


def apply_run_blobs_store(tx: Transaction, c: RunBlobsStore) -> None:
    run_files.check_quota(
        tx, c.namespace, c.blobs, c.limit_bytes, is_stdout=c.is_stdout, owner=c.owner
    )
    run_files.store(
        tx, c.namespace, c.blobs, c.nodes, c.alloc_id, is_stdout=c.is_stdout, owner=c.owner
    )


def apply_run_blobs_move(tx: Transaction, c: RunBlobsMove) -> None:
    run_files.move(tx, c.namespace, c.digests, c.nodes)


def apply_run_blobs_delete(tx: Transaction, c: RunBlobsDelete) -> None:
    run_files.delete(tx, c.keys, c.unused_index)


STATE = StateModule(
    handlers=(
        apply_run_blobs_store,
        apply_run_blobs_move,
        apply_run_blobs_delete,
    ),
)
