"""Decide where the blobs of run files are stored, and which are still needed. Pure."""

import hashlib
from collections.abc import Container, Iterable, Iterator, Sequence

from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.jobs.run import Run
from nomadpy.models.jobs.run_files import RunBlob
from nomadpy.models.nodes.node import (
    NOT_RESPONDING,
    Node,
    supports_run_files,
)
from nomadpy.server.storage.blob_store import has_full_disk, storage_nodes
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALLOC_RESULTS, RUN_BLOBS, RUN_SEGMENTS, RUNS

Placement = tuple[str, tuple[str, ...]]
"""A namespace, and the nodes that have some of its blobs."""


def targets(
    reads: Reads,
    namespace: str,
    seed: str,
    *,
    preferred: Container[str] = (),
    avoided: Container[str] = (),
) -> list[str]:
    """Rank the nodes that can store a namespace's run files. seed: spreads the files among equal nodes."""

    def rank(node: Node) -> tuple[bool, bool, bool, bytes]:
        is_doubtful = node.id in avoided or node.status_description == NOT_RESPONDING
        spread = hashlib.sha256(f"{seed}/{node.id}".encode()).digest()
        return is_doubtful, has_full_disk(node), node.id not in preferred, spread

    nodes = filter(supports_run_files, storage_nodes(reads, namespace).values())
    return [node.id for node in sorted(nodes, key=rank)]


def sources(reads: Reads, node_ids: Iterable[str]) -> list[str]:
    """Return the nodes that are ready, the responsive ones first."""
    ready = [node for node in map(reads.node, node_ids) if node and node.status == "ready"]
    ready.sort(key=lambda node: node.status_description == NOT_RESPONDING)
    return [node.id for node in ready]


def holders(reads: Reads, namespace: str, digest: str) -> Sequence[str]:
    """Return the nodes that are recorded as having a blob."""
    row = reads.rows(RUN_BLOBS).get((namespace, digest))
    return row.nodes if row else ()


def placements(snapshot: Snapshot) -> list[Placement]:
    """Return the distinct placements, which are far fewer than the blobs."""
    return sorted(snapshot.tables[RUN_BLOBS.name].index_keys("placement"))


def blobs_at(snapshot: Snapshot, placement: Placement) -> Iterator[RunBlob]:
    """Yield the blobs with one placement, unsorted."""
    return snapshot.tables[RUN_BLOBS.name].unordered("placement", placement)


def retained_by(snapshot: Snapshot, node_id: str) -> Iterator[tuple[str, str]]:
    """Yield the namespace and digest of each blob that a node stores, or needs as an input."""
    for namespace, nodes in placements(snapshot):
        if node_id in nodes:
            yield from ((namespace, row.digest) for row in blobs_at(snapshot, (namespace, nodes)))
    for alloc in snapshot.allocs_by_node(node_id):
        if alloc.job is not None and not client_terminal(alloc):
            yield from ((alloc.namespace, file.digest) for file in alloc.job.run_inputs or ())
            for row in select(snapshot.rows(RUNS), "worker", alloc.id):
                yield from ((alloc.namespace, file.digest) for file in row.run.inputs)


def unused(snapshot: Snapshot) -> set[tuple[str, str]]:
    """Return the keys of the blobs that no run needs."""
    keys = {key for key, _ in snapshot.tables[RUN_BLOBS.name].items()}
    for row in values(snapshot.rows(RUNS)):
        run = row.run
        keys.difference_update((run.namespace, file.digest) for file in run.needed_files)
        if not run.finished:
            keys.difference_update(_on_allocations(snapshot, run))
    for segment in values(snapshot.rows(RUN_SEGMENTS)):
        keys.difference_update((segment.namespace, digest) for digest in segment.digests)
    return keys


def _on_allocations(snapshot: Snapshot, run: Run) -> Iterator[tuple[str, str]]:
    """An unfinished run's outputs are not in its record yet."""
    for alloc in snapshot.allocs_by_job(run.namespace, run.run_job_id):
        if reported := snapshot.rows(ALLOC_RESULTS).get(alloc.id):
            yield from ((run.namespace, digest) for digest in reported.digests)
