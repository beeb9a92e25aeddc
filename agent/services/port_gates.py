"""Hold back a service without a health check until its ports accept connections. Pure.

A gate is a TCP check that stops once it has passed, and starts over with its task.
"""

from __future__ import annotations

from collections.abc import Iterator

from nomadpy.agent.services.check_rules import CheckSpec, Outcome
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.network.service_tags import PORT_UNUSED, gated_ports
from nomadpy.runtime.units import SECOND

OPTIONAL_WAIT_S = 60
"""Files often declare ports that nothing listens on, such as a debugger's."""


def gate_checks(service: Service) -> Iterator[tuple[ServiceCheck, bool]]:
    """Yield the check for each port in the service's tags, and whether the port is required."""
    for port, is_required in gated_ports(service.tags).items():
        check = ServiceCheck(
            name=f"port {port}",
            type="tcp",
            port_label=str(port),
            interval=SECOND,
            timeout=2 * SECOND,
            strict=True,
        )
        yield check, is_required


def gate_outcome(spec: CheckSpec, probed: Outcome, uptime_s: float) -> Outcome:
    """Return what a probe means for a gate. An optional port never fails."""
    if probed.status == "success" or spec.gate == "required":
        return probed
    if uptime_s < OPTIONAL_WAIT_S:
        return Outcome(status="pending", output=probed.output)
    output = f"nomad: nothing listens on port {spec.port} after {OPTIONAL_WAIT_S}s; {PORT_UNUSED}"
    return Outcome(status="success", output=output)
