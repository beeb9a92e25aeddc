"""Decide which of an allocation's host ports are closed to machines outside the cluster."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.network import perimeter
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.overlay import CLOSED_BY_DEFAULT_FORMAT
from nomadpy.models.network.perimeter import ClosedPort
from nomadpy.models.network.service_tags import PRIVATE_PORTS_KEY, PUBLIC_PORTS_KEY
from nomadpy.pki.keyring import Keyring
from nomadpy.server.networking.ingress.job_routes import _group_routes
from nomadpy.server.networking.ingress.named_middleware import Resolver
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.schema import CLUSTER, CLUSTER_SETTINGS
from nomadpy.state.tables.service_blocks import has_own_network, service_blocks


class TaskPort(NamedTuple):
    """A host port. is_mapped: whether the kernel forwards it. is_public: whether the job opts out of closing it."""

    address: str
    port: int
    label: str
    is_static: bool
    is_mapped: bool
    is_public: bool
    has_access_rules: bool
    closed: ClosedPort | None


class PortAccess:
    """The decisions for one snapshot. `allowed` and `trusted` are the cluster's settings; see Perimeter."""

    def __init__(self, reads: Reads, keyring: Keyring, dialects: Sequence[str]) -> None:
        self._reads = reads
        self._dialects = dialects
        self._resolver = Resolver(reads, keyring)
        self._restricted: dict[tuple[str, str, int, str], set[str]] = {}
        self.allowed = self._networks(perimeter.DYNAMIC_PORTS_SETTING)
        self._is_default = (
            reads.rows(CLUSTER_SETTINGS).get(perimeter.DYNAMIC_PORTS_SETTING) is None
            and reads.log_format() >= CLOSED_BY_DEFAULT_FORMAT
        )
        self.trusted = self._networks(perimeter.TRUSTED_SETTING) or ()

    def closes_by_default(self, address: str) -> bool:
        """Whether a dynamic port at an address is closed without a setting. No outsider can reach a loopback address."""
        ip = destination_of(address)
        return self._is_default and not (ip is not None and ip.is_loopback)

    def ports(self, alloc: Allocation) -> Iterator[TaskPort]:
        """Yield an allocation's host ports."""
        assigned = ports_of(alloc)
        group = find_group(alloc.job, alloc.task_group) if assigned else None
        if alloc.job is None or group is None:
            return
        networks = list(group.networks or ())
        for task in group.tasks or ():
            networks += (task.resources.networks if task.resources else None) or ()
        static = {port.label for network in networks for port in network.reserved_ports or ()}
        targets = {label: port for _, port, label, _ in assigned} | {
            port.label: port.to
            for network in networks
            for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
            if port.to > 0
        }
        # Until it is replaced, an allocation also serves the routes of the job's latest version.
        latest = self._reads.job(alloc.namespace, alloc.job_id) or alloc.job
        names = self.restricted_ports(alloc.job, group.name) | self.restricted_ports(
            latest, group.name
        )
        restricted = {str(targets.get(name, name)) for name in names}
        # Only the client resolves variables, so such a service may be on any of the ports.
        is_unknown = any("${" in name for name in names)
        public, private = (
            (group.meta or {}).get(key, "").split() for key in (PUBLIC_PORTS_KEY, PRIVATE_PORTS_KEY)
        )
        for address, port, label, _ in assigned:
            has_rules = is_unknown or str(targets[label]) in restricted
            if label in private:
                reason = perimeter.UNPUBLISHED
            elif label in static:
                reason = ""
            elif has_rules and label not in public:
                reason = perimeter.ACCESS_RULES
            elif label not in public and self.closes_by_default(address):
                reason = perimeter.BY_DEFAULT
            else:
                reason = "" if self.allowed is None else perimeter.BY_SETTING
            container_port = targets[label] if _engine_maps(group, label) else 0
            yield TaskPort(
                address,
                port,
                label,
                is_static=label in static,
                is_mapped=bool(container_port)
                or any(network.mode not in ("", "host", "none") for network in networks),
                is_public=label in public,
                has_access_rules=has_rules,
                closed=ClosedPort(port, label, reason, container_port) if reason else None,
            )

    def restricted_ports(self, job: Job, group_name: str) -> set[str]:
        """Return the labels or numbers of a group's ports that serve a route with access rules."""
        key = (job.namespace, job.id, job.job_modify_index, group_name)
        if key not in self._restricted:
            group = find_group(job, group_name)
            self._restricted[key] = set(self._find_restricted(job, group)) if group else set()
        return self._restricted[key]

    def watched(self) -> list[Key]:
        """Return the state that the decisions so far depend on, other than the allocations."""
        jobs: list[Key] = [("table", "jobs", key[:2]) for key in self._restricted]
        return [
            ("table", CLUSTER_SETTINGS.name),
            ("table", CLUSTER.name),
            *jobs,
            *self._resolver.watched(),
        ]

    def _find_restricted(self, job: Job, group: TaskGroup) -> Iterator[str]:
        if not perimeter.may_have_private_ports(group):
            return
        # Tags that cannot be translated may have asked for a login.
        guarded = {
            key
            for key, service in service_blocks(group)
            for tag in service.tags or ()
            if any(word in tag.lower() for word in (".middlewares", " auth=", " allow=", " deny="))
        }
        for key, route in _group_routes(job, group, self._dialects):
            if route.problem:
                if key in guarded or route.is_restricted:
                    yield key.port
            elif self._resolver.resolve(
                replace(route, namespace=job.namespace)
            ).route.is_restricted:
                yield key.port

    def _networks(self, name: str) -> tuple[str, ...] | None:
        row = self._reads.rows(CLUSTER_SETTINGS).get(name)
        is_set = row is not None and row.value != perimeter.ALL
        return perimeter.parse_networks(row.value) if row and is_set else None


def _engine_maps(group: TaskGroup, label: str) -> bool:
    """Whether Docker or Podman publishes a port."""
    return not has_own_network(group) and any(
        task.driver in ("docker", "podman")
        and (config := task.config or {}).get("network_mode") != "host"
        and (
            (isinstance(config.get("ports"), list) and label in config["ports"])
            or bool(task.resources and task.resources.networks)
        )
        for task in group.tasks or ()
    )
