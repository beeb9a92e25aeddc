"""NetworkPolicy.*: the endpoints that clients enforce policy on, and reachability checks."""

from nomadpy.models import calls
from nomadpy.models.calls.network_policy import (
    AddressBindRequest,
    EndpointChanges,
    EndpointsRequest,
    PerimeterReply,
    PerimeterRequest,
)
from nomadpy.models.network.exposure import HostPorts, HostPortsRequest
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read

CHECK = read("NetworkPolicy.Check", "namespace:read-job")
EXPOSURE = read("NetworkPolicy.Exposure", "operator:read")

BIND = Method(
    name="NetworkPolicy.Bind",
    request=AddressBindRequest,
    reply=calls.IndexReply,
    where="leader",
    roles=AGENTS,
)
ENDPOINTS = Method(
    name="NetworkPolicy.Endpoints",
    request=EndpointsRequest,
    reply=EndpointChanges,
    where="read",
    roles=AGENTS,
)
PERIMETER = Method(
    name="NetworkPolicy.Perimeter",
    request=PerimeterRequest,
    reply=PerimeterReply,
    where="read",
    roles=AGENTS,
)
NODE_PORTS = Method(
    name="Client.ListPorts", request=HostPortsRequest, reply=HostPorts, where="node", roles=SERVERS
)
SERVER_PORTS = Method(
    name="Server.ListPorts", request=HostPortsRequest, reply=HostPorts, where="any", roles=SERVERS
)
