"""NetworkPolicy.*: the endpoints that clients enforce policy on, and reachability checks."""

from __future__ import annotations

from nomadpy.models import calls
from nomadpy.models.calls.network_policy import (
    AddressBindRequest,
    EndpointChanges,
    EndpointsRequest,
)
from nomadpy.rpc.method import AGENTS, Method, read

CHECK = read("NetworkPolicy.Check", "namespace:read-job")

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
