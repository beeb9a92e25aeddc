"""The operator's settings for the `docker` driver, and the options of its tasks."""

import posixpath

import msgspec

from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS

LABEL_PREFIX = "com.hashicorp.nomad."


class _Block(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A nested config block. Unknown keys are errors."""


class LoggingConfig(_Block, frozen=True, kw_only=True):
    """`logging`: the daemon's log driver; empty means json-file, bounded."""

    type: str = ""
    driver: str = ""
    config: dict[str, str] = {}


class VolumesPolicy(_Block, frozen=True, kw_only=True):
    """`volumes`: whether paths outside the allocation and named volumes may be mounted.

    allowed_paths: the host directories that may be mounted without `enabled`, with everything below them.
    """

    enabled: bool = False
    selinuxlabel: str = ""
    allowed_paths: list[str] = []

    def __post_init__(self) -> None:
        for path in self.allowed_paths:
            is_plain = posixpath.normpath(path) == path.rstrip("/") and not set(path) & set(",:*")
            if not path.startswith("/") or not is_plain:
                raise ValueError(
                    f"allowed_paths has {path!r}; list absolute directories other than /, without "
                    "`..`, commas, colons or wildcards"
                )

    def allowed_root(self, real_path: str) -> str:
        """Return the outermost allowed directory that contains a resolved path, or "".

        The entries are not resolved, because a task could have replaced a nested one with a symlink.
        """
        roots = sorted(path.rstrip("/") for path in self.allowed_paths)
        return next((root for root in roots if f"{real_path}/".startswith(f"{root}/")), "")


class DanglingPolicy(_Block, frozen=True, kw_only=True):
    """`dangling_containers`: whether to remove containers whose allocation is no longer on this node."""

    enabled: bool = True
    dry_run: bool = False
    period: str = "5m"
    creation_grace: str = "5m"


class GCPolicy(_Block, frozen=True, kw_only=True):
    """`gc`: whether to remove exited containers, and pulled images that have been unused for image_delay."""

    image: bool = True
    image_delay: str = "3m"
    container: bool = True
    dangling_containers: DanglingPolicy = DanglingPolicy()


class AuthPolicy(_Block, frozen=True, kw_only=True):
    """`auth`: a docker config.json with registry credentials, or a credential helper."""

    config: str = ""
    helper: str = ""


class TLSPolicy(_Block, frozen=True, kw_only=True):
    """`tls`: certificate files for connecting to the daemon over TCP."""

    cert: str = ""
    key: str = ""
    ca: str = ""


class AllowedModes(_Block, frozen=True, kw_only=True):
    """`allowed_modes`: namespace modes that reach outside the container, e.g. "host".

    network: patterns for `network_mode` besides "bridge", "none" and the allocation's own containers.
    """

    pid: list[str] = []
    ipc: list[str] = []
    userns: list[str] = []
    uts: list[str] = []
    network: list[str] = msgspec.field(default_factory=lambda: ["host"])


class DockerPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "docker"`.

    endpoint: "" uses DOCKER_HOST or the default socket. nvidia_runtime: the runtime for tasks with NVIDIA GPUs.
    allow_log_drivers: patterns for the driver in a task's `logging`. allow_security_opts: patterns allowed in
    `security_opt`, in addition to no-new-privileges. allow_grants: whether
    `stack grant` can exempt a stack from these settings.

    private_images: whether an image pulled with a job's credentials is restricted to namespaces that have pulled it
    themselves. extra_labels: container labels in addition to the allocation ID, such as `job_name` or `task*`; None
    for all.

    infra_image, infra_image_pull_timeout and windows_allow_insecure_container_admin are accepted for compatibility
    with Nomad but have no effect, because networks need no infra image and nodes run Linux.
    """

    endpoint: str = ""
    allow_privileged: bool = False
    allow_grants: bool = True
    allow_caps: list[str] = msgspec.field(default_factory=lambda: list(DEFAULT_CAPS))
    allow_runtimes: list[str] = msgspec.field(default_factory=lambda: ["runc", "nvidia"])
    allow_log_drivers: list[str] = msgspec.field(
        default_factory=lambda: ["json-file", "local", "journald", "none"]
    )
    allow_security_opts: list[str] = []
    allow_image_load: bool = False
    private_images: bool = True
    nvidia_runtime: str = "nvidia"
    allowed_modes: AllowedModes = AllowedModes()
    auth: AuthPolicy = AuthPolicy()
    tls: TLSPolicy = TLSPolicy()
    volumes: VolumesPolicy = VolumesPolicy()
    gc: GCPolicy = GCPolicy()
    logging: LoggingConfig = LoggingConfig()
    extra_labels: list[str] | None = None
    image_pull_timeout: str = "5m"
    pull_activity_timeout: str = "2m"
    container_exists_attempts: int = 5
    pids_limit: int = 0
    oom_score_adj: int = 0
    disable_log_collection: bool = False
    infra_image: str = ""
    infra_image_pull_timeout: str = ""
    windows_allow_insecure_container_admin: bool = False

    @property
    def plugin(self) -> str:
        """The name of the plugin block that these settings came from, for error messages."""
        return "docker"


class TaskAuth(_Block, frozen=True, kw_only=True):
    """`auth`: registry credentials. variable: the path of a variable that holds them, as an alternative to `password`."""

    username: str = ""
    password: str = ""
    variable: str = ""
    email: str = ""
    server_address: str = ""

    def __repr__(self) -> str:
        return f"TaskAuth(username={self.username!r}, password=***, variable={self.variable!r})"


class Device(_Block, frozen=True, kw_only=True):
    """`devices`: a host device node."""

    host_path: str
    container_path: str = ""
    cgroup_permissions: str = "rwm"


class BindOptions(_Block, frozen=True, kw_only=True):
    """`bind_options` of a mount."""

    propagation: str = ""


class TmpfsOptions(_Block, frozen=True, kw_only=True):
    """`tmpfs_options` of a mount; size in bytes."""

    size: int = 0
    mode: int = 0


class VolumeDriver(_Block, frozen=True, kw_only=True):
    """`driver_config` of a volume."""

    name: str = ""
    options: dict[str, str] = {}


class VolumeOptions(_Block, frozen=True, kw_only=True):
    """`volume_options` of a mount."""

    no_copy: bool = False
    labels: dict[str, str] = {}
    driver_config: VolumeDriver = VolumeDriver()


class Mount(_Block, frozen=True, kw_only=True):
    """`mount`: bind, volume or tmpfs."""

    type: str = "volume"
    source: str = ""
    target: str
    readonly: bool = False
    bind_options: BindOptions = BindOptions()
    tmpfs_options: TmpfsOptions = TmpfsOptions()
    volume_options: VolumeOptions = VolumeOptions()


class ImageMount(_Block, frozen=True, kw_only=True):
    """`image_mount`: the /data directory of a cluster image, or one file in it. `key` decrypts an image that `up` encrypted."""

    image: str
    target: str
    file: str = ""
    key: str = ""


class VolumeSubpath(_Block, frozen=True, kw_only=True):
    """`volume_subpath`: the part of its volume that the `volume_mount` at `target` shows."""

    target: str
    path: str


class HookCommand(_Block, frozen=True, kw_only=True):
    """`post_start` and `pre_stop`: a command to run in the container. env: NAME=VALUE entries."""

    command: list[str]
    user: str = ""
    work_dir: str = ""
    env: list[str] = []


class Healthchecks(_Block, frozen=True, kw_only=True):
    """`healthchecks`: settings for the image's built-in health check."""

    disable: bool = False


class DockerTaskConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The config of a `docker` task. Memory sizes are in MiB, and other sizes in bytes."""

    image: str
    advertise_ipv6_address: bool = False
    args: list[str] = []
    auth: TaskAuth | None = None
    auth_soft_fail: bool = False
    cap_add: list[str] = []
    cap_drop: list[str] = []
    cgroupns: str = ""
    command: str = ""
    container_exists_attempts: int = 0
    cpu_cfs_period: int = 100000
    cpu_hard_limit: bool = False
    cpuset_cpus: str = ""
    devices: list[Device] = []
    dns_options: list[str] = []
    dns_search_domains: list[str] = []
    dns_servers: list[str] = []
    entrypoint: list[str] = []
    extra_hosts: list[str] = []
    force_pull: bool = False
    group_add: list[str] = []
    healthchecks: Healthchecks = Healthchecks()
    hostname: str = ""
    image_mount: list[ImageMount] = []
    image_pull_timeout: str = ""
    init: bool = False
    interactive: bool = False
    ipc_mode: str = ""
    ipv4_address: str = ""
    ipv6_address: str = ""
    isolation: str = ""
    labels: dict[str, str] = {}
    load: str = ""
    logging: LoggingConfig | None = None
    mac_address: str = ""
    memory_hard_limit: int = 0
    mount: list[Mount] = []
    mounts: list[Mount] = []
    network_aliases: list[str] = []
    network_mode: str = ""
    oom_score_adj: int | None = None
    pid_mode: str = ""
    pids_limit: int = 0
    port_map: dict[str, int] = {}
    ports: list[str] = []
    privileged: bool = False
    readonly_rootfs: bool = False
    runtime: str = ""
    security_opt: list[str] = []
    seed_volumes: list[str] = []
    shm_size: int = 0
    storage_opt: dict[str, str] = {}
    sysctl: dict[str, str] = {}
    tmpfs: list[str] = []
    tty: bool = False
    ulimit: dict[str, str] = {}
    userns_mode: str = ""
    uts_mode: str = ""
    volume_driver: str = ""
    volume_subpath: list[VolumeSubpath] = []
    volumes: list[str] = []
    work_dir: str = ""
    attach: bool = False
    writable_copies: list[str] = []
    post_start: list[HookCommand] = []
    pre_stop: list[HookCommand] = []
