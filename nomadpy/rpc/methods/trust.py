"""Cluster.*: certificate revocation and CA rotation."""

from nomadpy.models import calls
from nomadpy.models.cluster import trust
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read, write

REVOKE = write("Cluster.Revoke", trust.RevocationWrite, "management")
LIST_REVOCATIONS = read("Cluster.ListRevocations", "management")
ROTATE = write("Cluster.RotateCA", calls.Write, "management")
ROTATION = read("Cluster.RotationStatus", "management")

# Not forwarded, because only the server that holds the connection sees the caller's certificate.
SYNC = Method(
    name="Cluster.SyncTrust",
    request=trust.TrustSyncRequest,
    reply=trust.TrustSyncReply,
    where="any",
    roles=AGENTS,
    in_turns=True,
)
RECORD = Method(
    name="Cluster.RecordCertificates",
    request=trust.AgentCertificates,
    reply=Answer,
    where="leader",
    roles=SERVERS,
)
