"""What the catalog stores for Consul's view, beyond the service registrations that Nomad's view shows."""

from typing import Literal

import msgspec

CATALOG_FORMAT = 10

CONSUL_VERSION = "1.15.0"
"""The version that clients see. They use it to choose routes and parameters."""
EXTERNAL_ATTRIBUTE = "consul.external"
"""The attribute of a node that uses an external Consul."""

SERF_HEALTH = "serfHealth"
"""The ID of the check that passes while a node's agent is alive."""
NODE_MAINTENANCE = "_node_maintenance"
SERVICE_MAINTENANCE = "_service_maintenance:"
"""Followed by the service ID."""

AUTO_ADVERTISE = "consul.auto_advertise"
"""A node attribute that is "false" if the catalog must not list the node as `nomad-client`."""
CLUSTER_SERVICES = ("consul", "nomad", "nomad-client")
"""The services of the agents themselves, which every namespace sees."""

ALL_TENANTS = ""
"""The namespace of node checks that apply to the services of every namespace."""

CheckStatus = Literal["passing", "warning", "critical"]


class _Stored(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The base class for catalog rows, which are never sent directly to API clients."""


class Probe(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """An external service's check that its node runs. protocol: tcp, http or https. address: an IP address."""

    protocol: str
    address: str
    port: int
    interval_s: float
    timeout_s: float
    method: str = ""
    path: str = ""
    tls_skip_verify: bool = False
    tls_server_name: str = ""


class CheckState(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """A check and its status.

    ttl_s: the check becomes critical unless it is updated this often. deregister_after_s: its service is removed after the
    check has been critical for this long. 0 turns either off.
    """

    id: str
    name: str = ""
    status: CheckStatus = "critical"
    type: str = ""
    notes: str = ""
    output: str = ""
    ttl_s: float = 0.0
    deregister_after_s: float = 0.0
    probe: Probe | None = None


class TaggedAddress(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    address: str = ""
    port: int = 0


class ServiceDetails(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """The fields of a service instance that only Consul's view shows."""

    kind: str = ""
    meta: dict[str, str] = {}
    tagged_addresses: dict[str, TaggedAddress] = {}
    passing_weight: int = 1
    warning_weight: int = 1
    enable_tag_override: bool = False
    checks: list[CheckState] = []


class StoredDetails(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """The details of the registration with the same namespace and ID.

    `node` and `service_id` are set for an external service, which belongs to no allocation. `inherits_address` means that it
    was registered without an address, and uses its node's.
    """

    namespace: str
    id: str
    details: ServiceDetails
    node: str = ""
    service_id: str = ""
    inherits_address: bool = False
    modify_index: int = 0


class NodeEntry(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """What one namespace registered about a node: its checks and, unless it is a client node, the node itself."""

    namespace: str
    name: str
    id: str = ""
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] = {}
    meta: dict[str, str] = {}
    checks: list[CheckState] = []
    create_index: int = 0
    modify_index: int = 0


class ExternalService(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """A service that is registered through Consul's API. An empty address means the node's."""

    id: str
    name: str
    tags: list[str] = []
    address: str = ""
    port: int = 0
    details: ServiceDetails = ServiceDetails()


class NameClaim(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """A namespace's use of a service name, in lowercase. It lasts while the name has an instance, or one of `jobs` declares it.

    `modify_index` rises with every change to the service's instances, their checks or their nodes.
    """

    namespace: str
    name: str
    jobs: list[str] = []
    create_index: int = 0
    modify_index: int = 0


class Share(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """The index at which a namespace was first shared with each reader, or with "*"."""

    since: dict[str, int] = {}


class Registration(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """Adds a node, a service and checks to a namespace, or updates them. Each is optional.

    entry: the node's own fields; None leaves them as they are. checks: each with the ID of its service, or "" for the node.
    replace_checks: remove the service's other checks.
    """

    namespace: str
    node: str
    entry: NodeEntry | None = None
    service: ExternalService | None = None
    checks: list[tuple[str, CheckState]] = []
    replace_checks: bool = False


class Removal(_Stored, frozen=True, kw_only=True, omit_defaults=True):
    """Removes an external service or a check. With neither, it removes all that the namespace registered on the node."""

    namespace: str
    node: str
    service_id: str = ""
    check_id: str = ""
