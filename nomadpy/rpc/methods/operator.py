"""Operator.* and System.*: Raft, Autopilot, scheduler settings, snapshots and garbage collection."""

from nomadpy.models import calls
from nomadpy.models.cluster.snapshot_keys import SnapshotKeysWrite
from nomadpy.rpc.method import StreamMethod, read, write

RAFT_CONFIGURATION = read("Operator.RaftConfiguration", "management", where="any")
AUTOPILOT_CONFIGURATION = read("Operator.AutopilotConfiguration", "operator:read")
AUTOPILOT_HEALTH = read("Operator.AutopilotHealth", "operator:read")
SCHEDULER_CONFIGURATION = read("Operator.SchedulerConfiguration", "operator:read")
LOOPS = read("Operator.Loops", "operator:read")
CAPACITY = read("Operator.Capacity", "node:read")
CLUSTER_STATUS = read("Operator.ClusterStatus", "operator:read", where="any")

FINALIZE = write("Operator.Finalize", calls.Write, "operator:write")
SET_SCHEDULER_CONFIGURATION = write(
    "Operator.SetSchedulerConfiguration", calls.SchedulerConfigWrite, "operator:write"
)
SET_AUTOPILOT_CONFIGURATION = write(
    "Operator.SetAutopilotConfiguration", calls.AutopilotConfigWrite, "operator:write"
)
REMOVE_PEER = write("Operator.RemovePeer", calls.Write, "management")
TRANSFER_LEADERSHIP = write("Operator.TransferLeadership", calls.Write, "management")
GARBAGE_COLLECT = write("System.GarbageCollect", calls.Write, "management")
RECONCILE_SUMMARIES = write("System.ReconcileSummaries", calls.Write, "management")

SNAPSHOT_SAVE = StreamMethod(
    name="Operator.SnapshotSave", request=calls.Read, where="any", needs=("operator:snapshot-save",)
)
SNAPSHOT_RESTORE = StreamMethod(
    name="Operator.SnapshotRestore", request=calls.Write, where="any", needs=("management",)
)
SNAPSHOT_KEYS = read("Operator.SnapshotKeys", "operator:snapshot-save")
ADD_SNAPSHOT_KEYS = write("Operator.AddSnapshotKeys", SnapshotKeysWrite, "management")
MONITOR = StreamMethod(
    name="Operator.Monitor", request=calls.MonitorRead, where="any", needs=("agent:read",)
)
"""Streams a server's log. The receiving server forwards the call."""
VAULT_IDENTITIES = read("Operator.VaultIdentities", "operator:read")
