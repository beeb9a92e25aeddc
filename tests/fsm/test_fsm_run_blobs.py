"""The record of which nodes keep a run's files."""

from nomadpy.feature_state.run_blobs import RunBlobsMove, RunBlobsStore
from nomadpy.fsm.commands import ClusterMetadataSet
from nomadpy.models.images import Blob
from nomadpy.state.engine.table import values
from nomadpy.state.schema import RUN_BLOBS
from tests.support.fsm.fsm_samples import Machine


def test_a_move_replaces_the_nodes_of_only_the_listed_blobs_that_still_exist():
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c", log_format=15))
    blobs = [Blob(digest=digest, size=1) for digest in ("moved", "other")]
    m.run(RunBlobsStore(namespace="default", blobs=blobs, nodes=["n1"], limit_bytes=1 << 20))
    m.run(RunBlobsMove(namespace="default", digests=["deleted", "moved"], nodes=["n3", "n2"]))
    nodes = {row.digest: row.nodes for row in values(m.state.rows(RUN_BLOBS))}
    assert nodes == {"moved": ("n2", "n3"), "other": ("n1",)}
