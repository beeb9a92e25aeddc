"""ACL.Identify: lets clients resolve their callers' tokens."""

from nomadpy.models import calls
from nomadpy.rpc.method import AGENTS, Method

IDENTIFY = Method(
    name="ACL.Identify",
    request=calls.AccessRequest,
    reply=calls.AccessReply,
    where="any",
    roles=AGENTS,
)
