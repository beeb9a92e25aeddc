"""Run.*: the runs of batch jobs. The handlers check access, because it can be granted per job (server/workloads/runs/access.py)."""

from nomadpy.models.calls import Write
from nomadpy.models.calls.runs import RunRetry, RunSubmit
from nomadpy.rpc.authorization import by_rows
from nomadpy.rpc.method import read, write

GET = read("Run.Get", "namespace:read-job", authorize=by_rows)
LIST = read("Run.List", "namespace:read-job", authorize=by_rows)
SUBMIT = write("Run.Submit", RunSubmit, "namespace:dispatch-job", authorize=by_rows)
RETRY = write("Run.Retry", RunRetry, "namespace:dispatch-job", authorize=by_rows)
CANCEL = write(
    "Run.Cancel", Write, "namespace:submit-job", "namespace:deregister-job", authorize=by_rows
)
CANCEL_ALL = write("Run.CancelAll", Write, *CANCEL.needs, slow=True, authorize=by_rows)
DELETE = write(
    "Run.Delete", Write, "namespace:submit-job", "namespace:purge-job", authorize=by_rows
)
DELETE_ALL = write("Run.DeleteAll", Write, *DELETE.needs, slow=True, authorize=by_rows)
