"""Job.Logs and ClientLogs.Search: read a job's logs from every client."""

from nomadpy.models.calls.job_logs import JobLogsRead, NodeLogsRead
from nomadpy.rpc.authorization import of_job_runs
from nomadpy.rpc.method import SERVERS, StreamMethod

READ = StreamMethod(
    name="Job.Logs",
    request=JobLogsRead,
    where="any",
    needs=("namespace:read-logs", "namespace:read-fs"),
    authorize=of_job_runs,
)
"""Sends JSON lines, as /v1/jobs/logs does."""

SEARCH = StreamMethod(name="ClientLogs.Search", request=NodeLogsRead, where="node", roles=SERVERS)
"""Sends LogBatch messages."""
