"""Read the inputs of Consul's template functions from the built-in catalog and KV store, with the task's identity."""

import msgspec

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.template.watches import Reading
from nomadpy.jobspec.template.inputs import Input, Kind
from nomadpy.models import calls
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import catalog, kv

_METHODS: dict[Kind, Method[calls.Read, Answer]] = {
    "key": kv.GET,
    "tree": kv.GET,
    "health": catalog.HEALTH_SERVICE,
    "catalog": catalog.SERVICES,
    "node": catalog.NODE,
    "nodes": catalog.NODES,
    "datacenters": catalog.DATACENTERS,
}


class BuiltinConsulReads:
    """Reads on behalf of one task."""

    def __init__(self, subject: HookedTask, query_s: float) -> None:
        """query_s: how long a blocking query waits."""
        self._subject = subject
        self._query_s = query_s

    async def read(self, wanted: Input, index: int) -> Reading:
        """See `Read`."""
        alloc = self._subject.alloc
        namespace = wanted.namespace or alloc.namespace
        options = QueryOptions(
            namespace=namespace,
            min_index=index,
            wait_ns=round(self._query_s * 1e9) if index else 0,
        )
        flags = {"recurse": ""} if wanted.kind == "tree" else {}
        if wanted.datacenter and not (alloc.job and wanted.datacenter == alloc.job.region):
            flags["dc"] = wanted.datacenter
        name = wanted.name or (alloc.node_name if wanted.kind == "node" else "")
        request = calls.Read(id=name, options=options, flags=flags)
        reply = await self._subject.read(_METHODS[wanted.kind], request)
        return Reading(value=msgspec.json.decode(reply.body), index=reply.index)
