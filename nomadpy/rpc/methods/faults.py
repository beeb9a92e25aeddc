"""Inject, list and stop temporary faults on servers and clients."""

from __future__ import annotations

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import AGENTS, Method, on_node, read

FAULT = Method(
    name="Agent.Fault",
    request=calls.FaultStart,
    reply=Answer,
    where="any",
    needs=("operator:inject-faults",),
)
NODE_FAULT = on_node("Client.Fault", calls.FaultStart, "operator:inject-faults")

# These are methods and not a flag of the request: an older node would ignore the flag, and carry out the fault.
CHECK = Method(
    name="Agent.FaultCheck",
    request=calls.FaultStart,
    reply=Answer,
    where="any",
    needs=("operator:inject-faults",),
)
NODE_CHECK = on_node("Client.FaultCheck", calls.FaultStart, "operator:inject-faults")

LIST = read("Agent.FaultList", "operator:read", "operator:inject-faults", where="any")
STOP = Method(
    name="Agent.FaultStop",
    request=calls.FaultStop,
    reply=Answer,
    where="any",
    needs=("operator:inject-faults",),
)
REPORT = Method(
    name="Agent.FaultReport",
    request=calls.FaultReport,
    reply=calls.FaultReportReply,
    where="any",
    roles=AGENTS,
)
