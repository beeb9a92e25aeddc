"""Hold back a service without a health check until its ports accept connections. Pure.

A gate is a TCP check that stops once its port has opened, and starts over with its task.
"""

from collections.abc import Iterator

from nomadpy.agent.services.check_rules import CheckSpec, Outcome
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.network.service_tags import PORT_UNUSED, gated_ports
from nomadpy.runtime.units import SECOND

OPTIONAL_WAIT_S = 60
"""Files often declare ports that nothing listens on, such as a debugger's."""
UNUSED_WAIT_S = 5
"""The wait for a port that the service's previous instance on this node never opened."""
WATCH_S = 600
"""How long a port is still probed after it was assumed to be unused, in case the service is just slow."""
_MAX_UNUSED = 1000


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


def gate_outcome(
    spec: CheckSpec, probed: Outcome, uptime_s: float, wait_s: int = OPTIONAL_WAIT_S
) -> Outcome:
    """Return what a probe means for a gate. An optional port never fails."""
    if probed.status == "success" or spec.gate == "required":
        return probed
    if uptime_s < wait_s:
        return Outcome(status="pending", output=probed.output)
    output = f"nomad: nothing listens on port {spec.port} after {wait_s}s; {PORT_UNUSED}"
    return Outcome(status="success", output=output)


class UnusedPorts:
    """Remembers the optional ports that stayed closed, so that only the first deployment waits a minute for them."""

    def __init__(self) -> None:
        self._ports: dict[tuple[str, str, str, int], None] = {}

    def outcome(self, namespace: str, spec: CheckSpec, probed: Outcome, uptime_s: float) -> Outcome:
        """Like `gate_outcome`, and learn from the probe."""
        key = namespace, spec.alloc.rpartition("[")[0], spec.service, spec.port
        wait_s = UNUSED_WAIT_S if key in self._ports else OPTIONAL_WAIT_S
        if probed.status == "success":
            self._ports.pop(key, None)
        elif (
            spec.gate == "optional"
            and OPTIONAL_WAIT_S <= uptime_s < OPTIONAL_WAIT_S + UNUSED_WAIT_S
        ):
            self._ports[key] = None
            if len(self._ports) > _MAX_UNUSED:
                del self._ports[next(iter(self._ports))]
        return gate_outcome(spec, probed, uptime_s, wait_s)
