"""Framework.* and Executor.*: two-level scheduling. Offers and streams exist only on the leader, so it serves reads too."""

from nomadpy.models import calls
from nomadpy.models.frameworks import framework_calls
from nomadpy.rpc.authorization import Capability, in_listed_namespaces, of_launched_tasks
from nomadpy.rpc.method import StreamMethod, read, write

_SUBMIT: Capability = "namespace:submit-job"

LIST = read("Framework.List", "namespace:list-jobs", where="leader", authorize=in_listed_namespaces)
GET = read("Framework.Get", "namespace:read-job", where="leader")
REGISTER = write("Framework.Register", framework_calls.RegisterCall, _SUBMIT)
TEARDOWN = write("Framework.Teardown", calls.Write, _SUBMIT)

STREAM = StreamMethod(name="Framework.Stream", request=calls.Read, where="any", needs=(_SUBMIT,))
"""Sends server-sent events, as EXECUTOR_STREAM does."""
ACCEPT = write("Framework.Accept", framework_calls.AcceptCall, _SUBMIT, authorize=of_launched_tasks)
DECLINE = write("Framework.Decline", framework_calls.DeclineCall, _SUBMIT)
REVIVE = write("Framework.Revive", calls.Write, _SUBMIT)
SUPPRESS = write("Framework.Suppress", calls.Write, _SUBMIT)
KILL = write("Framework.Kill", framework_calls.KillCall, _SUBMIT)
ACKNOWLEDGE = write("Framework.Acknowledge", framework_calls.AcknowledgeCall, _SUBMIT)
RECONCILE = write(
    "Framework.Reconcile", framework_calls.ReconcileCall, "namespace:read-job", _SUBMIT
)
LAUNCH = write("Framework.Launch", framework_calls.LaunchCall, _SUBMIT)
MESSAGE = write("Framework.Message", framework_calls.MessageCall, _SUBMIT)

LIST_ROLES = read("Framework.ListRoles", "operator:read", where="leader")
UPSERT_ROLE = write("Framework.UpsertRole", framework_calls.RoleCall, "operator:write")
DELETE_ROLE = write("Framework.DeleteRole", calls.Write, "operator:write")

# The handlers require an executor's workload identity, even if ACLs are disabled.
EXECUTOR_STREAM = StreamMethod(name="Executor.Stream", request=calls.Read, where="any")
EXECUTOR_UPDATE = write("Executor.Update", framework_calls.UpdateCall)
EXECUTOR_MESSAGE = write("Executor.Message", framework_calls.MessageCall)
