"""Variables.*: variables and their locks."""

from nomadpy.models import calls
from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.calls.variables import FileSync
from nomadpy.rpc.authorization import by_rows, of_variable, of_written_variable
from nomadpy.rpc.method import AGENTS, Method, read

LIST = read("Variables.List", "variables:list", authorize=by_rows)
GET = read("Variables.Get", "variables:read", authorize=of_variable)

APPLY = Method(
    name="Variables.Apply",
    request=calls.VariableApply,
    reply=calls.VariableReply,
    where="leader",
    needs=("variables:write", "variables:destroy"),
    authorize=of_written_variable,
)
SYNC_FILE = Method(
    name="Variables.SyncFile", request=FileSync, reply=WrittenFile, where="leader", roles=AGENTS
)
