"""Catalog.*: Consul's view of the service catalog. Bodies are the JSON of the Consul route that each comment names.

Names resolve in `options.namespace` first, then in the namespaces that are shared with it. Reads support blocking queries,
`options.filter`, and the flags `dc`, `tag`, `passing` and `node-meta`. The values of a repeated flag are joined with newlines.
"""

from nomadpy.models import calls
from nomadpy.models.consul.probes import NodeProbes, ProbeReport
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import by_rows
from nomadpy.rpc.method import AGENTS, Method, read, write


def _read(name: str) -> Method[calls.Read, Answer]:
    # Tasks may look up services with their own identity, so the handlers decide.
    return read(f"Catalog.{name}", "namespace:read-job", authorize=by_rows)


def _write(name: str) -> Method[calls.CatalogWrite, Answer]:
    # The permission depends on the service's name, which the handlers look up.
    return write(f"Catalog.{name}", calls.CatalogWrite, "service:write", authorize=by_rows)


DATACENTERS = _read("Datacenters")  # /v1/catalog/datacenters
NODES = _read("Nodes")  # /v1/catalog/nodes
SERVICES = _read("Services")  # /v1/catalog/services
SERVICE = _read("Service")  # /v1/catalog/service/ID
NODE = _read("Node")  # /v1/catalog/node/ID
NODE_SERVICES = _read("NodeServices")  # /v1/catalog/node-services/ID

HEALTH_SERVICE = _read("HealthService")  # /v1/health/service/ID
CONNECT = _read("Connect")  # /v1/health/connect/ID and /v1/catalog/connect/ID
HEALTH_CHECKS = _read("HealthChecks")  # /v1/health/checks/ID
HEALTH_NODE = _read("HealthNode")  # /v1/health/node/ID
HEALTH_STATE = _read("HealthState")  # /v1/health/state/ID

# The flag `node` is the name of the agent that received the request.
AGENT_SERVICES = _read("AgentServices")  # /v1/agent/services
AGENT_SERVICE = _read("AgentService")  # /v1/agent/service/ID
AGENT_CHECKS = _read("AgentChecks")  # /v1/agent/checks

REGISTER = _write("Register")  # /v1/catalog/register
DEREGISTER = _write("Deregister")  # /v1/catalog/deregister
REGISTER_SERVICE = _write("RegisterService")  # /v1/agent/service/register
DEREGISTER_SERVICE = _write("DeregisterService")  # /v1/agent/service/deregister/ID
REGISTER_CHECK = _write("RegisterCheck")  # /v1/agent/check/register
DEREGISTER_CHECK = _write("DeregisterCheck")  # /v1/agent/check/deregister/ID
# For /v1/agent/check/{pass,warn,fail}/ID, send no body, and the flags `status` and `note`.
UPDATE_CHECK = _write("UpdateCheck")  # /v1/agent/check/update/ID
# Both take the flags `enable` and `reason`.
SERVICE_MAINTENANCE = _write("ServiceMaintenance")  # /v1/agent/service/maintenance/ID
NODE_MAINTENANCE = _write("NodeMaintenance")  # /v1/agent/maintenance

NODE_PROBES = Method(
    name="Catalog.NodeProbes",
    request=calls.ProxyTableRequest,
    reply=NodeProbes,
    where="read",
    roles=AGENTS,
)
REPORT_PROBE = Method(
    name="Catalog.ReportProbe", request=ProbeReport, reply=Answer, where="leader", roles=AGENTS
)
