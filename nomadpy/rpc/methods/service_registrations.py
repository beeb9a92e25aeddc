"""ServiceRegistration.*: the service catalog."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import by_rows
from nomadpy.rpc.method import AGENTS, Method, read, write

# Tasks may look up services with their own identity, so the handlers decide.
LIST = read("ServiceRegistration.List", "namespace:read-job", authorize=by_rows)
GET_SERVICE = read("ServiceRegistration.GetService", "namespace:read-job", authorize=by_rows)
DELETE = write(
    "ServiceRegistration.DeleteByID",
    calls.Write,
    "namespace:submit-job",
    "namespace:delete-service-registration",
)

# From agents.
REPORT = Method(
    name="ServiceRegistration.Report",
    request=calls.ServiceReport,
    reply=calls.ServiceReported,
    where="leader",
    roles=AGENTS,
)
