"""Start, inspect and stop faults in the client's namespace. Requests raise ApiError and CliError."""

from collections.abc import Callable, Iterable

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.models.cluster.alerts import FAULT, AlertSilenceSpec
from nomadpy.models.faults import NodeFault, ServiceFault, ServiceFaultSpec
from nomadpy.runtime.units import SECOND


def check(client: Client, spec: ServiceFaultSpec) -> None:
    """Raise ApiError if the fault cannot be injected."""
    client.put("/v1/faults/check", msgspec.to_builtins(spec), doing="checking the fault")


def held_down(
    client: Client, spec: ServiceFaultSpec, warn: Callable[[str], object]
) -> ServiceFaultSpec:
    """Return a kill or power cut that lasts for its duration. If the cluster cannot do that yet, warn and return `spec`."""
    lasting = msgspec.structs.replace(spec, stays_down=True)
    try:
        check(client, lasting)
    except ApiError as error:
        check(client, spec)
        warn(f"{spec.fault}={spec.target} ignores its duration: {error}")
        return spec
    return lasting


def start(client: Client, spec: ServiceFaultSpec) -> ServiceFault:
    """Return once the fault is in effect. Nodes undo it on their own timers."""
    reply = client.put("/v1/faults", msgspec.to_builtins(spec), doing="injecting the fault")
    return msgspec.convert(reply, ServiceFault)


def status(client: Client, fault_id: str) -> ServiceFault:
    """Return an active or recent fault, with its effect so far."""
    reply = client.get(f"/v1/fault/{escaped(fault_id)}", doing="reading the fault")
    return msgspec.convert(reply, ServiceFault)


def stop(client: Client, fault_id: str) -> ServiceFault:
    """Undo a fault unless it has already ended, and return its final status."""
    reply = client.delete(f"/v1/fault/{escaped(fault_id)}", doing="stopping the fault")
    return msgspec.convert(reply, ServiceFault)


def active(client: Client) -> list[ServiceFault]:
    """Return the service faults that have not ended."""
    return msgspec.convert(client.get("/v1/faults", doing="listing faults"), list[ServiceFault])


def node_status(client: Client, fault_id: str) -> NodeFault:
    """Return an active or recent node fault. Agents of earlier releases report no effect."""
    reply = client.get(f"/v1/agent/faults/{escaped(fault_id)}", doing="reading the fault")
    return msgspec.convert(reply, NodeFault)


def expect_failures(client: Client, jobs: Iterable[str], duration_s: float) -> None:
    """Hold back the jobs' new alerts and volume failovers for up to an hour. This replaces an earlier period."""
    for job in jobs:
        spec = AlertSilenceSpec(
            subject=f"job/{job}",
            kind=FAULT,
            duration=round(duration_s * SECOND),
            comment="A resilience test is running",
        )
        client.put("/v1/alerts/silences", msgspec.to_builtins(spec), doing="announcing the test")
