"""The template functions that read Consul's catalog: services, their health, nodes and datacenters.

An input's value is the body that Consul's API returns.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from nomadpy.jobspec.template.consul_queries import parse_query
from nomadpy.jobspec.template.functions.lookups import Lookups, service_rows
from nomadpy.jobspec.template.functions.values import Fields, StringMap
from nomadpy.jobspec.template.inputs import Input, TemplateError
from nomadpy.models.consul.catalog import NODE_MAINTENANCE, SERVICE_MAINTENANCE

_FILTERS = ("any", "passing", "warning", "critical", "maintenance")
_CHECK_FIELDS = ("Node", "CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "ServiceName")


class Instance(Fields):
    """A service instance. `JobID` and `AllocID` come from Nomad's view of it, which is read only if a template uses them."""

    registration: Callable[[], Mapping[str, Any]]

    def __gotemplate_lookup__(self, name: str) -> Any:
        if name in ("JobID", "AllocID"):
            return self.registration().get(name, "")
        return super().__gotemplate_lookup__(name)


class CatalogLookups:
    """The catalog lookups of one render."""

    def __init__(self, lookups: Lookups) -> None:
        self._lookups = lookups
        self._registrations: dict[Input, dict[str, Mapping[str, Any]]] = {}

    def functions(self) -> dict[str, Callable[..., Any]]:
        """Return the functions by the names that templates use."""
        return {
            "service": self.service,
            "services": self.services,
            "node": self.node,
            "nodes": self.nodes,
            "datacenters": self.datacenters,
            "byMeta": by_meta,
        }

    def service(self, *arguments: str) -> list[Instance]:
        """Return the passing instances, or those with the statuses after `|` or in a second argument."""
        text, _, statuses = "|".join(arguments).partition("|")
        if not text:
            return []
        requested = {status.strip() for status in statuses.split(",")} - {""} or {"passing"}
        if "pending" in requested:  # Consul reports a check without a result as critical.
            requested = requested - {"pending"} | {"critical"}
        if not requested.issubset(_FILTERS):
            raise TemplateError(f"invalid filter {statuses!r}; use {', '.join(_FILTERS)}")
        query = parse_query("health", text)
        rows = [
            self._instance(entry, query.input) for entry in self._lookups.get(query.input) or ()
        ]
        return sorted(
            (
                row
                for row in rows
                if requested & {"any", row["Status"]}
                and (not query.tag or query.tag.lower() in map(str.lower, row["Tags"]))
            ),
            key=lambda row: (row["Node"], row["ID"]),
        )

    def services(self, *arguments: str) -> list[Fields]:
        catalog = self._lookups.get(parse_query("catalog", "".join(arguments)).input) or {}
        return [Fields(Name=name, Tags=sorted(catalog[name] or ())) for name in sorted(catalog)]

    def node(self, *arguments: str) -> Fields | None:
        """Return a node with its services; the task's own node without a name."""
        dependency = parse_query("node", "".join(arguments)).input
        response = self._lookups.get(dependency)
        if dependency in self._lookups.missing:
            return None
        if not response:
            return Fields(Node=None, Services=[])
        services = sorted(
            (response.get("Services") or {}).values(), key=lambda s: (s["Service"], s["ID"])
        )
        return Fields(Node=_node(response["Node"]), Services=list(map(_node_service, services)))

    def nodes(self, *arguments: str) -> list[Fields]:
        rows = self._lookups.get(parse_query("nodes", "".join(arguments)).input) or ()
        return sorted(map(_node, rows), key=lambda node: (node["Node"], node["Address"]))

    def datacenters(self, *skip_failed: bool) -> list[str]:
        if len(skip_failed) > 1:
            raise TemplateError("expected at most one argument")
        return sorted(self._lookups.get(Input(kind="datacenters")) or ())

    def _instance(self, entry: Mapping[str, Any], source: Input) -> Instance:
        node, service, checks = entry["Node"], entry["Service"], entry.get("Checks") or ()
        weights = service.get("Weights") or {}
        instance = Instance(
            Node=node["Node"],
            NodeID=node.get("ID") or "",
            NodeAddress=node["Address"],
            NodeTaggedAddresses=StringMap(node.get("TaggedAddresses") or {}),
            NodeMeta=StringMap(node.get("Meta") or {}),
            ServiceMeta=StringMap(service.get("Meta") or {}),
            Address=service.get("Address") or node["Address"],
            ServiceTaggedAddresses=_tagged_addresses(service.get("TaggedAddresses") or {}),
            ID=service["ID"],
            Name=service["Service"],
            Tags=sorted(service.get("Tags") or ()),
            Checks=list(map(_check, checks)),
            Status=_status(checks),
            Port=service.get("Port") or 0,
            Weights=Fields(Passing=weights.get("Passing", 1), Warning=weights.get("Warning", 1)),
            Datacenter=node.get("Datacenter") or "",
        )
        instance.registration = lambda: self._registration(source, service["ID"])
        return instance

    def _registration(self, source: Input, service_id: str) -> Mapping[str, Any]:
        namespace = source.namespace or self._lookups.namespace
        dependency = Input(kind="service", name=source.name, namespace=namespace)
        if dependency not in self._registrations:
            rows = self._lookups.get(dependency) or ()
            self._registrations[dependency] = {_unprefixed(row["ID"]): row for row in rows}
        return self._registrations[dependency].get(_unprefixed(service_id), {})


def by_meta(keys: str, instances: Any) -> dict[str, list[Any]]:
    """Group instances by the values of comma-separated meta keys. `KEY|int` pads a number to five digits."""
    groups: dict[str, list[Any]] = {}
    for instance in service_rows("byMeta", instances):
        if "ServiceMeta" not in instance:
            raise TemplateError("byMeta: expected the result of service")
        parts = [_meta_label(instance["ServiceMeta"], key) for key in keys.split(",")]
        groups.setdefault("_".join(parts), []).append(instance)
    return groups


def _meta_label(meta: Mapping[str, str], key: str) -> str:
    name = key.removesuffix("|int")
    value = meta.get(name, "")
    if name == key:
        return value or f"_no_{name}_"
    try:
        return f"{int(value or 0):05d}"
    except ValueError:
        raise TemplateError(f"byMeta: the value of {name!r} is not an integer") from None


def _unprefixed(service_id: str) -> str:
    """An instance's ID has a different prefix in an external Consul."""
    return service_id.partition("-")[2]


def _status(checks: Iterable[Mapping[str, Any]]) -> str:
    statuses = {
        "maintenance"
        if check["CheckID"] == NODE_MAINTENANCE or check["CheckID"].startswith(SERVICE_MAINTENANCE)
        else check["Status"]
        for check in checks
    }
    return next(
        (status for status in ("maintenance", "critical", "warning") if status in statuses),
        "passing",
    )


def _check(raw: Mapping[str, Any]) -> Fields:
    return Fields(
        {name: raw.get(name) or "" for name in (*_CHECK_FIELDS, "Type")},
        ServiceTags=raw.get("ServiceTags") or [],
    )


def _tagged_addresses(raw: Mapping[str, Any]) -> StringMap:
    addresses = StringMap(
        {
            tag: Fields(Address=address["Address"], Port=address["Port"])
            for tag, address in raw.items()
        }
    )
    addresses.zero = Fields(Address="", Port=0)
    return addresses


def _node(raw: Mapping[str, Any]) -> Fields:
    return Fields(
        ID=raw.get("ID") or "",
        Node=raw["Node"],
        Address=raw["Address"],
        Datacenter=raw.get("Datacenter") or "",
        TaggedAddresses=StringMap(raw.get("TaggedAddresses") or {}),
        Meta=StringMap(raw.get("Meta") or {}),
    )


def _node_service(raw: Mapping[str, Any]) -> Fields:
    return Fields(
        ID=raw["ID"],
        Service=raw["Service"],
        Tags=sorted(raw.get("Tags") or ()),
        Meta=StringMap(raw.get("Meta") or {}),
        Port=raw.get("Port") or 0,
        Address=raw.get("Address") or "",
        EnableTagOverride=bool(raw.get("EnableTagOverride")),
    )
