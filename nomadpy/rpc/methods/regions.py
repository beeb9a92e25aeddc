"""Region.*: calls between federated regions. A server of another region may call these and no others."""

from nomadpy.models import calls
from nomadpy.models.cluster import regions
from nomadpy.pki.roles import FEDERATED
from nomadpy.rpc.method import AGENTS, SERVERS, Method, StreamMethod

_OTHER_REGIONS = frozenset({FEDERATED})

HELLO = Method(
    name="Region.Hello",
    request=regions.RegionHello,
    reply=regions.RegionHello,
    where="any",
    roles=_OTHER_REGIONS,
)

# The target region checks the wrapped call's token.
FORWARD = Method(
    name="Region.Forward",
    request=regions.Forwarded,
    reply=regions.ForwardedReply,
    where="any",
    roles=AGENTS | _OTHER_REGIONS,
)
FORWARD_STREAM = StreamMethod(
    name="Region.ForwardStream",
    request=regions.Forwarded,
    where="any",
    roles=AGENTS | _OTHER_REGIONS,
)

# If ACLs are enabled, the handler also requires a management token.
SHARED = Method(
    name="Region.Shared",
    request=calls.Read,
    reply=regions.Shared,
    where="read",
    roles=_OTHER_REGIONS,
)

COPIES = Method(
    name="Region.Copies",
    request=regions.CopiesRead,
    reply=regions.CopiesReply,
    where="leader",
    roles=SERVERS | _OTHER_REGIONS,
)
