"""Proxy.*: the service tables for the clients' proxies."""

from nomadpy.models import calls
from nomadpy.models.calls.departures import Departures, DeparturesRequest
from nomadpy.rpc.authorization import in_listed_namespaces
from nomadpy.rpc.method import AGENTS, Method, read

ROUTES = read("Ingress.ListRoutes", "namespace:read-job", authorize=in_listed_namespaces)
TABLE = Method(
    name="Proxy.Table",
    request=calls.ProxyTableRequest,
    reply=calls.ProxyTable,
    where="read",
    roles=AGENTS,
)
DEPARTURES = Method(
    name="Proxy.Departures",
    request=DeparturesRequest,
    reply=Departures,
    where="read",
    roles=AGENTS,
)
NAMES = Method(
    name="Proxy.Names",
    request=calls.ProxyTableRequest,
    reply=calls.NameTable,
    where="read",
    roles=AGENTS,
)
CONSUL_NAMES = Method(
    name="Proxy.ConsulNames",
    request=calls.ProxyTableRequest,
    reply=calls.NameTable,
    where="read",
    roles=AGENTS,
)
