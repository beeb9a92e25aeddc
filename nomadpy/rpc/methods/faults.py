"""Inject, list and stop temporary faults on servers, clients and services."""

from nomadpy.models import calls
from nomadpy.models.calls.diagnostics import NodeFaultNotice, NodeFaultPolicy
from nomadpy.models.calls.service_faults import (
    ServiceFaultOrder,
    ServiceFaultProgress,
    ServiceFaultWrite,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import exec_in_alloc, in_listed_namespaces, of_named_job
from nomadpy.rpc.method import AGENTS, SERVERS, Method, on_node, read, stream_on_node, write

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
READ = read("Agent.FaultRead", "operator:read", "operator:inject-faults", where="any")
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
NODE_POLICY = Method(
    name="Faults.NodePolicy", request=calls.Read, reply=NodeFaultPolicy, where="any", roles=AGENTS
)
ANNOUNCE = write("Faults.Announce", NodeFaultNotice, "operator:inject-faults")

# This capability already lets its holder stop, kill and suspend the same tasks.
START_SERVICE = write("Faults.Start", ServiceFaultWrite, "namespace:alloc-lifecycle", slow=True)
CHECK_SERVICE = write("Faults.Check", ServiceFaultWrite, "namespace:alloc-lifecycle", slow=True)
STOP_SERVICE = write("Faults.Stop", calls.Write, "namespace:alloc-lifecycle", slow=True)
READ_SERVICE = Method(
    name="Faults.Read",
    request=calls.Read,
    reply=Answer,
    where="leader",
    needs=("namespace:read-job",),
    slow=True,
)
LIST_SERVICES = read("Faults.List", "namespace:read-job", authorize=in_listed_namespaces)
ADDRESSES = read("Faults.Addresses", "namespace:read-job", authorize=of_named_job)
# A relay reveals what the tasks send, as a shell in them would.
RELAY = stream_on_node(
    "ClientFaults.Relay", calls.ExecStart, "namespace:alloc-exec", authorize=exec_in_alloc
)
APPLY = Method(
    name="ClientFaults.Apply",
    request=ServiceFaultOrder,
    reply=ServiceFaultProgress,
    where="node",
    roles=SERVERS,
)
CHECK_ON_NODE = Method(
    name="ClientFaults.Check",
    request=ServiceFaultOrder,
    reply=ServiceFaultProgress,
    where="node",
    roles=SERVERS,
)
