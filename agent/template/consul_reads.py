"""Read the inputs of Consul's template functions from the built-in catalog and KV store, with the task's identity."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.template.watches import Read, Reading
from nomadpy.jobspec.template.inputs import Input, Kind
from nomadpy.models import calls
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import catalog, kv
from nomadpy.runtime.errors import UnsupportedError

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

    def __init__(self, subject: HookedTask, query_s: float, nomad_view: Read) -> None:
        """query_s: how long a blocking query waits. nomad_view: reads the inputs of nomadService and nomadServices."""
        self._subject = subject
        self._query_s = query_s
        self._nomad_view = nomad_view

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
        try:
            reply = await self._subject.read(_METHODS[wanted.kind], request)
        except UnsupportedError:
            if wanted.kind not in ("health", "catalog"):
                raise
            return await self._from_older_server(wanted, namespace, flags.get("dc", ""), index)
        return Reading(value=msgspec.json.decode(reply.body), index=reply.index)

    async def _from_older_server(
        self, dependency: Input, namespace: str, datacenter: str, index: int
    ) -> Reading:
        """`service` and `services` keep working during an upgrade, while some servers have only Nomad's view."""
        value: Any
        if dependency.kind == "catalog":
            reading = await self._nomad_view(Input(kind="services", namespace=namespace), index)
            rows = [row for entry in reading.value or () for row in entry.get("Services") or ()]
            value = {row["ServiceName"]: row["Tags"] for row in rows}
        else:
            service = Input(kind="service", name=dependency.name, namespace=namespace)
            reading = await self._nomad_view(service, index)
            rows = [row for row in reading.value or () if datacenter in ("", row["Datacenter"])]
            value = list(map(_health_entry, rows))
        return Reading(value=value, index=reading.index)


def _health_entry(row: Mapping[str, Any]) -> dict[str, Any]:
    node = {"Node": row["NodeID"], "ID": row["NodeID"], "Address": row["Address"]}
    return {
        "Node": {**node, "Datacenter": row["Datacenter"]},
        "Service": {**row, "Service": row["ServiceName"]},
        "Checks": [{"CheckID": "", "Status": "critical"}] if row.get("Status") else [],
    }
