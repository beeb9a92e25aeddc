"""Commands for the blobs of run files. They carry metadata only."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.images import Blob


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
