"""Alloc.*: allocations, and the certificates and identities of their tasks."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import in_listed_namespaces, of_alloc
from nomadpy.rpc.method import AGENTS, Method, read, write

LIST = read("Alloc.List", "namespace:read-job", authorize=in_listed_namespaces)
GET = read("Alloc.Get", "namespace:read-job", authorize=of_alloc)
SERVICES = read("Alloc.Services", "namespace:read-job", authorize=of_alloc)

STOP = write("Alloc.Stop", calls.Write, "namespace:alloc-lifecycle", authorize=of_alloc)
SCHEDULE_STATE = read("Alloc.ScheduleState", "namespace:read-job", authorize=of_alloc)
SET_SCHEDULE_STATE = read(
    "Alloc.SetScheduleState",
    "namespace:submit-job",
    "namespace:pause-allocation",
    authorize=of_alloc,
)

# From agents.
GET_MANY = Method(
    name="Alloc.GetMany",
    request=calls.AllocsGetRequest,
    reply=calls.AllocsGetReply,
    where="read",
    roles=AGENTS,
    in_turns=True,
)
SIGN_CERTIFICATE = Method(
    name="Alloc.SignCertificate",
    request=calls.TaskCertificateRequest,
    reply=calls.TaskCertificateReply,
    where="leader",
    roles=AGENTS,
)
SIGN_IDENTITIES = Method(
    name="Alloc.SignIdentities",
    request=calls.SignIdentitiesRequest,
    reply=calls.SignIdentitiesReply,
    where="leader",
    roles=AGENTS,
)
RENEW_LEASE = Method(
    name="Alloc.RenewLease",
    request=calls.LeaseRequest,
    reply=calls.LeaseReply,
    where="leader",
    roles=AGENTS,
)
