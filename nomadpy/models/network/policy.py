"""Network policy: a job's block, the endpoints that it applies to, and the rule that decides a connection. Pure."""

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.jobs.preview import is_preview_job

EVERYONE = "*"
VIRTUAL_ZONE = "virtual"
"""The zone under `nomad` whose names resolve to virtual addresses."""
FALLBACK_TAG = "nomadpy.fallback"
"""A service tag: while no instance is healthy, the virtual address and the proxy lead to the failing ones.

New connections to the virtual address also wait while an instance is replaced; see agent/policy/holds.py.
"""


class Egress(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The IPv4 CIDR blocks outside the cluster network that a job may connect to."""

    allow: list[str] | None = None


class NetworkPolicy(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A job's `network_policy` block. This is an extension to Nomad.

    allow_from: who may connect besides the job's own namespace, as "NAMESPACE/JOB", "NAMESPACE/*" or "*".
    egress: None leaves it unrestricted. isolate: whether other jobs in its namespace also need an `allow_from` entry.
    """

    allow_from: list[str] | None = None
    egress: Egress | None = None
    isolate: bool = False


class Profile(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Everything that policy knows about a job. A child job has its parent's ID. egress: None if unrestricted."""

    namespace: str
    job: str
    allow_from: tuple[str, ...] = ()
    egress: tuple[str, ...] | None = None
    isolate: bool = False

    @property
    def names(self) -> tuple[str, str, str]:
        """The `allow_from` entries that match this job, most specific first."""
        return f"{self.namespace}/{self.job}", f"{self.namespace}/*", EVERYONE

    @property
    def implied_entry(self) -> str:
        """The `allow_from` entry that it has without listing it: its namespace or, with `isolate`, only itself."""
        return self.names[0 if self.isolate else 1]

    @property
    def is_sandboxed(self) -> bool:
        """Whether it may connect only to itself and the jobs in its own `allow_from`, and not to the node's proxy."""
        return self.egress is not None and is_preview_job(self.job)


class AllocEndpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The allocation that has an address. serves: the virtual addresses of which it is a healthy instance.

    standby: those of which it is a failing instance with FALLBACK_TAG.
    """

    address: str
    alloc_id: str
    node_id: str
    job_id: str
    profile: Profile
    serves: tuple[str, ...] = ()
    standby: tuple[str, ...] = ()


class ClosedPorts(msgspec.Struct, frozen=True, kw_only=True):
    """The host ports of an allocation that only some jobs may use. addresses: the allocation's and its node's, IPv4 only."""

    addresses: tuple[str, ...]
    ports: tuple[int, ...]
    profile: Profile

    def blocks(self, source: Profile, address: str, port: int) -> bool:
        """Whether a destination is one of these ports, and closed to a job."""
        matches = port in self.ports and address in self.addresses
        return matches and not may_connect(source, self.profile, isolated=True)


class VirtualAddress(msgspec.Struct, frozen=True, kw_only=True):
    """A service's virtual address. `name` is in lowercase."""

    address: str
    namespace: str
    name: str


class CheckStep(Wire, frozen=True, kw_only=True):
    """One hop or rule on a connection's path."""

    name: str
    passed: bool
    detail: str


class CheckedPath(Wire, frozen=True, kw_only=True):
    """The path between two ends. `steps` stops at the first one that blocks it."""

    source: str
    destination: str
    allowed: bool
    steps: list[CheckStep]


class NetworkCheck(Wire, frozen=True, kw_only=True):
    """The response of GET /v1/network/check. `allowed` means that every path is."""

    allowed: bool
    paths: list[CheckedPath]


def is_isolated(profile: Profile, *, by_default: bool) -> bool:
    """Whether other namespaces need an `allow_from` entry to connect to a job."""
    return by_default or profile.isolate or bool(profile.allow_from)


def matching_entry(source: Profile, destination: Profile) -> str:
    """Return the destination's `allow_from` entry that matches the source, or ""."""
    return next((name for name in source.names if name in destination.allow_from), "")


def may_connect(source: Profile, destination: Profile, *, isolated: bool) -> bool:
    """Whether policy allows a connection. isolated: whether the cluster isolates namespaces by default."""
    if source.is_sandboxed and {source.names[0], *source.allow_from}.isdisjoint(destination.names):
        return False
    return (
        destination.implied_entry in source.names
        or not is_isolated(destination, by_default=isolated)
        or bool(matching_entry(source, destination))
    )
