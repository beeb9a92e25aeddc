"""Register the releases of stacks."""

from functools import partial

from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.server.applications.releases import alert_checks
from nomadpy.server.applications.releases.endpoints import Releases
from nomadpy.server.applications.releases.evidence import EvidenceReads
from nomadpy.server.applications.releases.keeper import ReleaseKeeper
from nomadpy.server.applications.releases.observing.trials import deployment_gate
from nomadpy.server.applications.releases.scaling import StackScaling
from nomadpy.server.core_server import CoreServer


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    services = server.services
    server.add_endpoints(
        partial(Releases, job_writes=server.job_writes), StackScaling, EvidenceReads
    )
    server.duties.add(ReleaseKeeper(services))
    server.extensions.deployment_gates.append(deployment_gate)
    server.extensions.alert_checks[alert_checks.failed_releases] = RELEASES
    server.extensions.alert_checks[alert_checks.unproven_releases] = RELEASES
    server.extensions.alert_checks[alert_checks.slow_releases] = RELEASES
