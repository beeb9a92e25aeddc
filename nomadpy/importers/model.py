"""The intermediate representation: every format is parsed into it, and job files are generated from it.

All strings are literal. Runtime references are marked with `reference`, so a `${...}` in an imported value keeps
its original meaning.
"""

import hashlib
import re
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from nomadpy.importers.source import Field
from nomadpy.models.jobs.run import RunPolicy
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.middleware import REFUSE_ALL, Middleware
from nomadpy.models.nodes.volume_replica import ReplicationPolicy

MARK = "\0"
"""Delimits a reference. Inputs never contain this character."""
MHZ_PER_CORE = 1000
MIB = 1024 * 1024
DRAIN_S = 2
"""How long a deregistered instance keeps serving, while the other nodes learn of it."""
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
"""Maps Linux's names to those that nodes report."""

JobType = Literal["service", "system", "batch", "sysbatch"]


def reference(name: str) -> str:
    """Return a placeholder that becomes `${name}` in the job."""
    return f"{MARK}{name}{MARK}"


def slug(*parts: object, longest: int = 50) -> str:
    """Return a name that is valid for jobs, services, variables and files. Truncated names end with a hash."""
    letters = unicodedata.normalize("NFKD", "-".join(map(str, parts)))
    unaccented = "".join(char for char in letters if not unicodedata.combining(char))
    name = re.sub(r"[^a-z0-9]+", "-", unaccented.lower()).strip("-")
    if name and len(name) <= longest:
        return name
    return f"{name[: longest - 7]}-{_digest(unaccented)}".lstrip("-")


def identifier(name: str) -> str:
    """Return a name that is valid in references and environment variables. Distinct names stay distinct."""
    sanitized = re.sub(r"[^A-Za-z0-9_]", "_", name)
    return name if sanitized == name else f"{sanitized}_{_digest(name)}"


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:6]


class Secret(NamedTuple):
    """A value that is stored in a variable, never in a job.

    content: None if the user must supply it. original: its name in the source files, used to detect name
    collisions.
    """

    name: str
    content: bytes | None = None
    original: str = ""


class File(NamedTuple):
    """A file in a container. Content that is a `str` can have references."""

    target: str
    content: bytes | str | Secret
    mode: int = 0o644
    uid: int | None = None
    gid: int | None = None
    copied_with: Mount | None = None
    """The directory mount that it is part of, if it has no mount of its own."""


class Mount(NamedTuple):
    """A directory mounted in a container.

    kind: `volume` (a host volume that the import creates), `member` (one such volume per instance), `external` (an
    existing volume), `host` (a host path), `sandbox` (a path in the task's directory), `scratch` (a directory that
    lasts as long as the allocation), `nfs` (a share), or `image` (read-only files in a cluster image).
    original: its name in the source files, if `source` is normalized. A volume without a target is not mounted.
    """

    kind: Literal["volume", "member", "external", "host", "scratch", "sandbox", "image", "nfs"]
    source: str
    target: str
    read_only: bool = False
    original: str = ""
    seeded: bool = False
    """Whether an empty volume starts with the image's files."""
    file: str = ""
    """The one file to mount from an `image`."""
    size_bytes: int = 0
    """The disk space that an `image` takes in the allocation."""
    subpath: str = ""
    """The part of a volume or scratch directory to mount."""
    replication: ReplicationPolicy | None = None
    """The volume's policy, if the files set one."""
    nfs_options: tuple[tuple[str, str], ...] = ()
    is_shared: bool | None = None
    """Whether several instances may write to it at the same time, or None if that is unknown."""
    key: str = ""
    """What decrypts an `image`."""


class CsiVolume(NamedTuple):
    """A volume that a CSI plugin creates, or with `external_id`, one that exists."""

    plugin: str
    access_mode: str = "single-node-writer"
    size_bytes: int = 0
    external_id: str = ""
    parameters: Mapping[str, str] = {}
    context: Mapping[str, str] = {}
    fs_type: str = ""
    mount_flags: Sequence[str] = ()


class Download(NamedTuple):
    """An artifact."""

    url: str
    unpack: bool = True
    name: str = ""


@dataclass
class Check:
    """A health check.

    port: a port label. restarts: whether `failures` consecutive failures after `grace_s` restart the task.
    start_period_s: how long failures are ignored, until the first success. delay_s: the time before the first run.
    successes: consecutive successes needed to pass. fails_update: whether `failures` failures fail a rollout.
    starts_passing: whether the task gets traffic before the first result. is_startup: whether it only has to pass once, before
    the task's other checks run.
    """

    kind: str
    port: str = ""
    path: str = ""
    https: bool = False
    headers: dict[str, str] = field(default_factory=dict)
    command: list[str] = field(default_factory=list)
    interval_s: float = 10
    timeout_s: float = 1
    grace_s: float = 0
    failures: int = 3
    restarts: bool = True
    start_period_s: float = 0
    delay_s: float = 0
    successes: int = 1
    fails_update: bool = False
    starts_passing: bool = False
    is_startup: bool = False


class Restart(NamedTuple):
    """A restart policy. `attempts` is the number of restarts after a failure, or None for unlimited."""

    attempts: int | None = None
    delay_s: float = 5
    window_s: float = 0
    """The time in which the attempts are counted, or 0 for the task's lifetime."""


@dataclass
class Container:
    """A task. Without an image, it runs a program on the host.

    options: `docker` driver options. stage: its lifecycle hook. after: the prestart tasks that it waits for.
    memory_limit_mb: 0 means the same as memory_mb, and -1 means no limit.
    """

    name: str
    image: str = ""
    entrypoint: list[str] = field(default_factory=list)
    args: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    secrets: list[Secret] = field(default_factory=list)
    user: str = ""
    work_dir: str = ""
    cores: float = 0
    memory_mb: float = 0
    memory_limit_mb: float = 0
    borrows: bool = False
    """Whether the limit is also its `memory_max`, which quotas count under oversubscription."""
    gpus: int = 0
    shares_gpus: bool = field(default=False, kw_only=True)
    files: list[File] = field(default_factory=list)
    mounts: list[Mount] = field(default_factory=list)
    downloads: list[Download] = field(default_factory=list)
    checks: list[Check] = field(default_factory=list)
    options: dict[str, Any] = field(default_factory=dict)
    stage: str = ""
    sidecar: bool = False
    leader: bool = False
    after: list[str] = field(default_factory=list)
    restart: Restart | None = None
    stop_signal: str = ""
    stop_wait_s: float | None = None
    actions: dict[str, list[str]] = field(default_factory=dict)
    meta: dict[str, str] = field(default_factory=dict)
    has_token: bool = False
    """Whether NOMAD_TOKEN holds its workload identity."""
    resize: str = field(default="", kw_only=True)

    def reveal(self, secret: Secret) -> str:
        """Return a placeholder that resolves to the secret when the task starts."""
        self.secrets.append(secret)
        block = "supplied" if secret.content is None else "imported"
        return reference(f"secret.{block}.{identifier(secret.name)}")

    def settings_text(self) -> str:
        """Return its variables' values, its command and its small files, one per line, for searching."""
        texts = [*self.env.values(), *self.entrypoint, *self.args]
        for file in self.files:
            content = file.content.content if isinstance(file.content, Secret) else file.content
            texts.append(
                content.decode(errors="replace") if isinstance(content, bytes) else content or ""
            )
        return "\n".join(texts)

    def set_memory(self, reserved_mb: float, limit_mb: float, origin: Field) -> None:
        """Set the memory reservation and limit. 0 means unset; see memory.py for the default limit."""
        if 0 < limit_mb < reserved_mb:
            raise origin.error("reserves more memory than its limit; raise the limit")
        self.memory_mb, self.memory_limit_mb = reserved_mb or limit_mb, limit_mb or -1


@dataclass
class Port:
    """A network port.

    inside: the port that the task listens on, or 0 if it uses the assigned one. static: the host port, or 0 for a
    dynamic one. protocols: `tcp` and `udp`, if the files specify them before the port's endpoints are known.
    """

    inside: int = 0
    static: int = 0
    protocols: set[str] = field(default_factory=set)
    is_public: bool = False
    """Whether the files ask for a dynamic host port."""
    is_private: bool = False
    """Whether machines outside the cluster must not reach the host port."""

    def map_from(self, static: int, source_field: Field) -> None:
        """Set the static host port, and report at `source_field` if it replaces another. 0 is ignored."""
        if static and self.static not in (0, static):
            source_field.blocks(
                f"this mapping replaces port {self.static} because a port can be mapped only once"
            )
        self.static = static or self.static

    def bind_to(self, address: str, source_field: Field) -> None:
        """Approximate a host port's bind address, without opening it more widely than the files do."""
        parsed = destination_of(address.strip("[]"))
        if not address or (parsed is not None and parsed.is_unspecified):
            return
        self.is_private = parsed is None or not parsed.is_global
        source_field.differs(
            "the port is open to the cluster's nodes and tasks; list other callers in the cluster "
            "setting network.trusted_sources"
            if self.is_private
            else "the port is open on all of the node's addresses"
        )


class Ingress(NamedTuple):
    """An HTTP route to an endpoint. The fields are those of the `ingress` block, and empty ones take its defaults."""

    host_names: tuple[str, ...]
    paths: tuple[str, ...] = ()
    strip_path: bool = False
    redirect: bool = True
    certificate: str = ""
    protocol: str = ""
    sticky: bool = False
    max_body_mb: int = 0
    timeout_s: float = 0
    exact_paths: tuple[str, ...] = ()
    middleware: tuple[Middleware, ...] = ()
    matches_partial_segments: bool = False
    """Whether /admin also matches /admin.php."""

    @property
    def is_restricted(self) -> bool:
        """Whether its middleware may control who has access."""
        return any(block.may_restrict for block in self.middleware)


class NetworkPolicy(NamedTuple):
    """A job's `network_policy` block. egress: the allowed CIDR blocks, or None for no restriction."""

    allow_from: tuple[str, ...] = ()
    isolate: bool = False
    egress: tuple[str, ...] | None = None


@dataclass
class Endpoint:
    """A group's port as seen by its callers.

    label: a port label, or the number of an unmapped port in the cluster network. service: its registered name. hosts, port: the address that other imported containers connect to. published: the
    port opened on every node; with `local`, it accepts only local connections. members: per-instance hostnames,
    with `{}` for the index. original: the source files' name for a service that several groups may share.
    """

    service: str
    label: str
    port: int = 0
    hosts: list[str] = field(default_factory=list)
    udp: bool = False
    published: int = 0
    local: bool = False
    web_names: list[str] = field(default_factory=list)
    port_name: str = ""
    is_headless: bool = False
    allow: list[str] = field(default_factory=list)
    """The only jobs that may connect, if there are any."""
    members: list[str] = field(default_factory=list)
    original: str = ""
    routes: list[Ingress] = field(default_factory=list)
    fallback: bool = False
    """Whether failing instances get connections while none is healthy."""
    tags: list[str] = field(default_factory=list)
    is_forward_auth: bool = False
    """Whether routes refer to it by its service name."""
    gated_ports: list[int] = field(default_factory=list)
    """The TCP ports that must accept connections before an instance gets this endpoint's traffic."""
    is_checked: bool = True

    @property
    def is_routed(self) -> bool:
        """Whether the ingress sends it any requests."""
        return any(REFUSE_ALL not in route.middleware for route in self.routes)


class Rule(NamedTuple):
    """A constraint, or an affinity if it has a weight. `attribute` is a name such as `meta.rack`."""

    attribute: str
    operator: str
    value: str = ""
    weight: int = 0


DISTINCT_HOSTS = Rule("", "distinct_hosts", "true")


def one_of(attribute: str, values: list[str]) -> Rule:
    """Return a rule that requires the attribute to have one of the values."""
    return Rule(attribute, "=" if len(values) == 1 else "set_contains_any", ",".join(values))


class Update(NamedTuple):
    """A rolling update. `extra` is the number of instances that start before any old one stops."""

    parallel: int = 1
    extra: int = 0
    healthy_s: float = 0
    deadline_s: float = 0
    revert: bool = False
    fail_fast: bool = False
    """Whether the first unhealthy instance fails the update, without waiting for a replacement."""


class Scaling(NamedTuple):
    """A scaling policy. `targets` is keyed by autoscaler query."""

    least: int
    most: int
    targets: dict[str, float]
    cooldown_s: float = 300


class Wait(NamedTuple):
    """A dependency on another job, or on a group in the same job."""

    job: str
    condition: str
    group: str = ""


@dataclass
class Group:
    """Containers that run together. `own_names` are hostnames that resolve to the instance itself."""

    name: str
    containers: list[Container] = field(default_factory=list)
    count: int = 1
    network: str = "bridge"
    hostname: str = ""
    dns_searches: list[str] = field(default_factory=list)
    dns_options: list[str] = field(default_factory=list)
    shutdown_delay_s: float = 0
    own_names: list[str] = field(default_factory=list)
    ports: dict[str, Port] = field(default_factory=dict)
    endpoints: list[Endpoint] = field(default_factory=list)
    rules: list[Rule] = field(default_factory=list)
    spreads: list[str] = field(default_factory=list)
    waits: list[Wait] = field(default_factory=list)
    restart: Restart = field(default_factory=Restart)
    reschedules: int = 0
    update: Update | None = None
    scaling: Scaling | None = None
    min_up: str = ""
    min_up_window_s: float = 0
    longest_s: float = 0
    disk_mb: float = 0
    meta: dict[str, str] = field(default_factory=dict)
    csi: dict[str, CsiVolume] = field(default_factory=dict)
    """The mounted volumes that are not host volumes, by name."""
    on_interruption: str = ""

    def close_unpublished_ports(self) -> None:
        """Make the host ports that the files did not ask for private."""
        for port in self.ports.values() if self.network != "host" else ():
            port.is_private |= not (port.static or port.is_public)

    def port(self, inside: int, name: str = "") -> str:
        """Return the label of a container port, adding the port if needed."""
        for label, port in self.ports.items():
            if inside and port.inside == inside:
                return label
        label = name.replace("-", "_")
        if not re.fullmatch(r"[A-Za-z]\w*", label, re.ASCII) or label in self.ports:
            label = f"p{inside}" if inside else f"port{len(self.ports)}"
        while label in self.ports:
            label += "_"
        self.ports[label] = Port(inside)
        return label


class Schedule(NamedTuple):
    """A periodic schedule. `spec` is a cron expression or an ISO 8601 repeating interval."""

    spec: str
    zone: str = ""
    overlap: bool = True
    enabled: bool = True
    more_specs: tuple[str, ...] = ()
    queues: bool = False
    """Whether a launch that must not overlap waits for the previous one, instead of being skipped."""


class Dispatch(NamedTuple):
    """The parameters of a job that runs on request. Those with a default are optional."""

    required: list[str]
    defaults: dict[str, str]
    max_running: int = 0


@dataclass
class Workload:
    """A job. `origin` is the field that errors are reported against."""

    id: str
    origin: Field
    groups: list[Group]
    type: JobType = "service"
    namespace: str = ""
    priority: int = 0
    schedule: Schedule | None = None
    policy: NetworkPolicy | None = None
    in_cluster_network: bool = False
    """Whether it belongs to a Kubernetes or Swarm stack that uses the cluster network."""
    dispatch: Dispatch | None = None
    run_policy: RunPolicy = field(default_factory=RunPolicy)
    needs_preview_disks: bool = False
    restarts_in_new_containers: bool = False
