"""Scaling.*: scaling policies, and the traffic that they scale by."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import of_scaling
from nomadpy.rpc.method import AGENTS, Method, read

LIST_POLICIES = read(
    "Scaling.ListPolicies", "namespace:list-scaling-policies", authorize=of_scaling
)
GET_POLICY = read("Scaling.GetPolicy", "namespace:read-scaling-policy", authorize=of_scaling)

# Clients call this every few seconds, and immediately when a connection starts waiting for an instance.
REPORT_TRAFFIC = Method(
    name="Scaling.ReportTraffic",
    request=calls.TrafficReport,
    reply=calls.Empty,
    where="leader",
    roles=AGENTS,
)
