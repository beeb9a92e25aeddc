"""Directory.*: compare a directory's objects with the cluster's, and record what it created."""

from nomadpy.models.cluster.directory import ClusterPlanCall, DirectoryWrite
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method, write

PLAN = Method(
    name="Directory.Plan",
    request=ClusterPlanCall,
    reply=Answer,
    where="leader",
    needs=("operator:plan-cluster",),
    slow=True,
)
# Whoever can write a record chooses what the next prune deletes.
RECORD = write("Directory.Record", DirectoryWrite, "management")
