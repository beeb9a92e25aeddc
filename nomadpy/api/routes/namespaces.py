"""/v1/namespaces, /v1/namespace and /v1/namespace/:name."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.rpc.methods import namespaces

_EXTENSIONS = {
    "port_configuration": "PortConfiguration",
    "host_name_configuration": "HostNameConfiguration",
    "shared_with": "SharedWith",
}

_upsert = upserter(
    namespaces.UPSERT,
    Namespace,
    lambda body, options: calls.NamespaceWrite(namespace=body, options=options),
    key="name",
    mismatch="Namespace name does not match request path",
    extensions=_EXTENSIONS,
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/namespaces", reader(namespaces.LIST)),
    Route("PUT POST", "/v1/namespace", _upsert),
    Route("GET", "/v1/namespace/{name}", reader(namespaces.GET)),
    Route("PUT POST", "/v1/namespace/{name}", _upsert),
    Route("DELETE", "/v1/namespace/{name}", writer(namespaces.DELETE, conditional=True)),
]
