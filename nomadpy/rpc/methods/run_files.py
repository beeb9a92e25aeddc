"""RunFile.* and ClientRunFile.*: the inputs and outputs of runs.

An upload stream starts with an empty chunk from the receiver. The sender follows each file with END_OF_FILE, and gets its Blob
as JSON. Finishing the stream stores the files, and closing it earlier discards them. A download stream has the RunFile as
JSON, and then its data.
"""

from nomadpy.models.calls.images import SyncResult
from nomadpy.models.calls.runs import (
    AllocBlobs,
    DownloadRequest,
    FoundOutputs,
    LogPiece,
    LogRead,
    NodeBlobs,
    NodeLogRead,
    OutputsRequest,
    UploadRequest,
)
from nomadpy.models.jobs.run_outputs import RunLog
from nomadpy.rpc.authorization import by_rows
from nomadpy.rpc.method import AGENTS, SERVERS, Method, StreamMethod

UPLOAD = StreamMethod(
    name="RunFile.Upload",
    request=UploadRequest,
    where="any",
    needs=("namespace:dispatch-job",),
    authorize=by_rows,
)
DOWNLOAD = StreamMethod(
    name="RunFile.Download",
    request=DownloadRequest,
    where="any",
    needs=("namespace:read-fs", "namespace:read-logs"),
    authorize=by_rows,
)
FIND_OUTPUTS = Method(
    name="RunFile.FindOutputs",
    request=OutputsRequest,
    reply=FoundOutputs,
    where="any",
    needs=("namespace:read-fs",),
    authorize=by_rows,
)
READ_LOG = Method(
    name="RunFile.ReadLog",
    request=LogRead,
    reply=RunLog,
    where="any",
    needs=("namespace:read-logs", "namespace:read-fs"),
    authorize=by_rows,
)

# From clients.
LOCATE = Method(
    name="RunFile.Locate", request=AllocBlobs, reply=NodeBlobs, where="any", roles=AGENTS
)
STORE_OUTPUTS = Method(
    name="RunFile.StoreOutputs",
    request=AllocBlobs,
    reply=SyncResult,
    where="leader",
    roles=AGENTS,
    slow=True,
)

# From servers.
STORE_INPUTS = Method(
    name="RunFile.StoreInputs",
    request=NodeBlobs,
    reply=SyncResult,
    where="leader",
    roles=SERVERS,
    slow=True,
)
RECEIVE = StreamMethod(name="ClientRunFile.Receive", request=NodeBlobs, where="node", roles=SERVERS)
READ_NODE_LOG = Method(
    name="ClientRunFile.ReadLog", request=NodeLogRead, reply=LogPiece, where="node", roles=SERVERS
)
SYNC = Method(
    name="ClientRunFile.Sync", request=NodeBlobs, reply=SyncResult, where="node", roles=SERVERS
)
