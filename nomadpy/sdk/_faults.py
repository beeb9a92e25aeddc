"""Hold a fault on a service during a block, and check that it had an effect."""

import contextlib
import contextvars
from collections.abc import Iterator

from nomadpy.api_client.client import ANSWER_S
from nomadpy.models.faults import ServiceFault, ServiceFaultSpec
from nomadpy.runtime.errors import NomadError
from nomadpy.sdk._errors import IneffectiveFaultError, warn
from nomadpy.sdk._transport import Transport, decode


class Fault:
    """An injected fault."""

    def __init__(self, transport: Transport, started: ServiceFault) -> None:
        self.id = started.id
        self._transport = transport
        self._status = started

    def status(self) -> ServiceFault:
        """Return the affected allocations and the effect so far. Until the fault has ended, this is a blocking request."""
        if not self._status.ended:
            self._status = self._transport.read(ServiceFault, f"/v1/fault/{self.id}")
        return self._status

    def _stop(self) -> ServiceFault:
        # An empty context has no cancel scope, so a canceled operation still undoes its fault.
        response = contextvars.Context().run(
            self._transport.write, "DELETE", f"/v1/fault/{self.id}", timeout_s=ANSWER_S
        )
        self._status = decode(response, ServiceFault)
        return self._status


@contextlib.contextmanager
def hold(transport: Transport, spec: ServiceFaultSpec) -> Iterator[Fault]:
    """See Client.fault. The start cannot be canceled, because stopping the fault takes the ID in its response."""
    response = contextvars.Context().run(
        transport.write, "PUT", "/v1/faults", spec, timeout_s=ANSWER_S
    )
    fault, name = Fault(transport, decode(response, ServiceFault)), f"{spec.fault}={spec.target}"
    try:
        yield fault
        has_expired = spec.fault != "kill" and fault.status().ended
    except BaseException:
        try:
            fault._stop()
        except NomadError as error:
            warn(f"Could not stop {name}, so it will expire instead: {error}")
        raise
    status = fault._stop()
    if status.errors:
        raise IneffectiveFaultError(f"{name} was interrupted: {'; '.join(status.errors)}")
    if has_expired:
        raise IneffectiveFaultError(
            f"{name} ended before the block did. Raise its limit, unless someone stopped it."
        )
    if not status.effect.count:
        raise IneffectiveFaultError(
            f"{name} had no effect ({status.effect}). Use the service inside the block."
        )
