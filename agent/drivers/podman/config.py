"""The options of `podman` tasks and of `plugin "podman"`, which are those of Nomad's Podman driver plugin.

That plugin lets every job run privileged containers and mount host paths. Here the operator must allow both, with the
same settings as for Docker.
"""

import msgspec

from nomadpy.agent.drivers.docker.policy import AuthPolicy, DanglingPolicy, VolumesPolicy
from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS

DEFAULT_SOCKET = "default"


class _Block(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A nested config block. Unknown keys are errors."""


class Logging(_Block, frozen=True, kw_only=True):
    """`logging`. driver: nomad | journald, or "" for the default."""

    driver: str = ""
    options: dict[str, str] = {}


class Socket(_Block, frozen=True, kw_only=True):
    """`socket`: one Podman service, such as a user's rootless one."""

    name: str = DEFAULT_SOCKET
    socket_path: str


class Collection(_Block, frozen=True, kw_only=True):
    """`gc`: as for Docker, except that images are kept by default."""

    container: bool = True
    image: bool = False
    image_delay: str = "3m"
    dangling_containers: DanglingPolicy = DanglingPolicy()


class Modes(_Block, frozen=True, kw_only=True):
    """`allowed_modes`: patterns for the modes that reach outside the allocation."""

    ipc: list[str] = []
    userns: list[str] = []
    network: list[str] = msgspec.field(default_factory=lambda: ["host", "pasta", "slirp4netns"])


class PodmanPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "podman"`. The settings from `allow_privileged` on are extensions; see DockerPolicy."""

    socket_path: str = ""
    socket: list[Socket] = []
    auth: AuthPolicy = AuthPolicy()
    volumes: VolumesPolicy = VolumesPolicy()
    gc: Collection = Collection()
    logging: Logging = Logging()
    extra_labels: list[str] = []
    dns_servers: list[str] = []
    disable_log_collection: bool = False
    client_http_timeout: str = "60s"
    recover_stopped: bool = False
    allow_privileged: bool = False
    allow_caps: list[str] = msgspec.field(default_factory=lambda: list(DEFAULT_CAPS))
    allow_security_opts: list[str] = []
    allowed_modes: Modes = Modes()
    private_images: bool = True
    pids_limit: int = 0


class Auth(_Block, frozen=True, kw_only=True):
    """`auth`: registry credentials. variable: as for Docker."""

    username: str = ""
    password: str = ""
    variable: str = ""
    tls_verify: bool = True

    def __repr__(self) -> str:
        return f"Auth(username={self.username!r}, password=***, variable={self.variable!r})"


class PodmanTaskConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The config of a `podman` task. Sizes are bytes, with an optional suffix b, k, m or g."""

    image: str
    apparmor_profile: str = ""
    arch: str = ""
    args: list[str] = []
    auth: Auth | None = None
    auth_soft_fail: bool = False
    cap_add: list[str] = []
    cap_drop: list[str] = []
    command: str = ""
    cpu_cfs_period: int = 100000
    cpu_hard_limit: bool = False
    devices: list[str] = []
    entrypoint: list[str] = []
    extra_hosts: list[str] = []
    force_pull: bool = False
    hostname: str = ""
    image_pull_timeout: str = ""
    init: bool = False
    init_path: str = ""
    ipc_mode: str = ""
    ipv4_address: str = ""
    ipv6_address: str = ""
    labels: dict[str, str] = {}
    logging: Logging = Logging()
    memory_reservation: str = ""
    memory_swap: str = ""
    memory_swappiness: int | None = None
    network_mode: str = ""
    oom_score_adj: int | None = None
    os: str = ""
    pids_limit: int = 0
    port_map: dict[str, int] = {}
    ports: list[str] = []
    privileged: bool = False
    readonly_rootfs: bool = False
    security_opt: list[str] = []
    selinux_opts: list[str] = []
    shm_size: str = ""
    socket: str = ""
    static_ips: list[str] = []
    static_mac: str = ""
    sysctl: dict[str, str] = {}
    tmpfs: list[str] = []
    tty: bool = False
    ulimit: dict[str, str] = {}
    userns: str = ""
    variant: str = ""
    volumes: list[str] = []
    working_dir: str = ""
