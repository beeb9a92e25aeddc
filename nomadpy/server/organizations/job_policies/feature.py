"""Register the operator's job policies."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.organizations.job_policies.endpoints import JobPolicies
from nomadpy.server.organizations.job_policies.enforcement import Enforcement


def register(server: CoreServer) -> Enforcement:
    """Add the feature to a server, and return what applies the policies."""
    enforcement = Enforcement()
    server.add_endpoints(partial(JobPolicies, enforcement=enforcement))
    server.add_task("job-policies", enforcement.run)
    server.extensions.job_policies.append(enforcement)
    return enforcement
