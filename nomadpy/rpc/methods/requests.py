"""Requests.*: ingress requests and their figures, which a server collects from the clients."""

from nomadpy.models.envelope import Answer
from nomadpy.models.network.requests import (
    InProgress,
    InProgressRequest,
    NodeConnections,
    NodeConnectionsRequest,
    NodeFigures,
    NodeFiguresRequest,
    NodeInProgress,
    NodeInProgressRequest,
    NodeMatches,
    NodeSearchRequest,
)
from nomadpy.models.usage import UsageRead
from nomadpy.rpc.method import AGENTS, SERVERS, Method

FIGURES = Method(
    name="Requests.Figures",
    request=UsageRead,
    reply=Answer,
    where="any",
    needs=("namespace:read-job",),
)
LIST = Method(
    name="Requests.List",
    request=UsageRead,
    reply=Answer,
    where="any",
    needs=("namespace:read-logs",),
)
IN_PROGRESS = Method(
    name="Requests.InProgress",
    request=InProgressRequest,
    reply=InProgress,
    where="any",
    roles=AGENTS,
)

# Servers only, because clients do not check the caller's access to the namespace.
CLIENT_FIGURES = Method(
    name="Client.RequestFigures",
    request=NodeFiguresRequest,
    reply=NodeFigures,
    where="node",
    roles=SERVERS,
)
CLIENT_IN_PROGRESS = Method(
    name="Client.RequestsInProgress",
    request=NodeInProgressRequest,
    reply=NodeInProgress,
    where="node",
    roles=SERVERS,
)
CLIENT_CONNECTIONS = Method(
    name="Client.OpenConnections",
    request=NodeConnectionsRequest,
    reply=NodeConnections,
    where="node",
    roles=SERVERS,
)
CLIENT_SEARCH = Method(
    name="Client.SearchRequests",
    request=NodeSearchRequest,
    reply=NodeMatches,
    where="node",
    roles=SERVERS,
)
