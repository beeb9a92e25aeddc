"""Convert errors to the responses that Consul's clients recognize, and reject unsupported routes."""

from nomadpy.api.errors import refusal_reason, text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.runtime.errors import NoLeaderError, NomadError, NotLeaderError

_UNSUPPORTED = {
    "/v1/acl/": "manage tokens and policies with `nomadpy acl`",
    "/v1/agent/connect/": "the node's own proxy replaces Envoy and Consul's CA",
    "/v1/agent/": "manage agents with `nomadpy agent-info`, `nomadpy monitor` and `nomadpy node`",
    "/v1/catalog/": "the node's own proxy replaces Connect proxies and gateways",
    "/v1/config": "configuration entries do not exist here",
    "/v1/connect/": "the node's own proxy replaces Envoy and Consul's CA",
    "/v1/coordinate/": "network coordinates are not measured",
    "/v1/discovery-chain/": "the node's own proxy replaces Envoy",
    "/v1/event/": "write a key and watch it instead of firing an event",
    "/v1/health/": "the node's own proxy replaces Connect proxies and gateways",
    "/v1/namespace": "manage namespaces with `nomadpy namespace`",
    "/v1/operator/": "manage the cluster with `nomadpy operator`",
    "/v1/partition": "admin partitions do not exist here",
    "/v1/peering": "cluster peering does not exist here",
    "/v1/query": "use /v1/health/service/NAME instead of a prepared query",
    "/v1/snapshot": "`nomadpy operator snapshot save` includes the catalog and the KV store",
    "/ui": "services and keys are in the web UI on the agent's HTTP port",
}
_SUPPORTED = "the supported routes are agent, catalog, health, kv, session, status and txn"


def error_response(error: NomadError) -> Reply:
    """Return the response for an error. Clients match some of Consul's messages, so those come first in the body."""
    if isinstance(error, NoLeaderError | NotLeaderError):
        return text_response(500, f"No cluster leader: {error.message}")
    reason = refusal_reason(error)
    return text_response(error.status, f"{error.message}: {reason}" if reason else error.message)


def unsupported_route(request: Request) -> Reply:
    """Return 501 for a part of Consul that we lack, because clients read 404 as "no such object"; otherwise 404."""
    path = request.rel_url.raw_path
    hint = next((hint for prefix, hint in _UNSUPPORTED.items() if path.startswith(prefix)), "")
    return text_response(
        501 if hint else 404,
        f"{request.method} {path[:200]} is not supported by nomadpy's built-in Consul API: {hint or _SUPPORTED}",
        {"X-Content-Type-Options": "nosniff"},
    )
