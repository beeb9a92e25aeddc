"""The complete agent configuration. See load.py for loading and validation.py for validation."""

from typing import Any

import msgspec

from nomadpy.config.blocks import (
    Acl,
    Addresses,
    Advertise,
    Audit,
    Autopilot,
    Chaos,
    Client,
    Eventlog,
    Limits,
    Plugin,
    Ports,
    Rpc,
    Server,
    SnapshotAgent,
    Telemetry,
    Tls,
    Ui,
)
from nomadpy.config.observability import Tracing, UsageHistory
from nomadpy.models.base import Duration

_DAY = 24 * 3600 * 1_000_000_000


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that files can contain. Field names match the names in files."""

    region: str = "global"
    datacenter: str = "dc1"
    name: str = ""
    data_dir: str = ""
    plugin_dir: str = ""
    log_level: str = "INFO"
    log_json: bool = False
    log_file: str = ""
    log_include_location: bool = False
    log_rotate_duration: Duration = _DAY
    log_rotate_bytes: int = 0
    log_rotate_max_files: int = 0
    bind_addr: str = "0.0.0.0"  # noqa: S104 - Nomad's default; check_tls() refuses it without certificates
    enable_debug: bool = False
    ports: Ports = Ports()
    addresses: Addresses = Addresses()
    advertise: Advertise = Advertise()
    client: Client = Client()
    server: Server = Server()
    rpc: Rpc = Rpc()
    acl: Acl = Acl()
    telemetry: Telemetry = Telemetry()
    usage_history: UsageHistory = UsageHistory()
    tracing: Tracing = Tracing()
    leave_on_interrupt: bool = False
    leave_on_terminate: bool = False
    enable_syslog: bool = False
    syslog_facility: str = "LOCAL0"
    disable_update_check: bool = False
    disable_anonymous_signature: bool = False
    ui: Ui = Ui()
    tls: Tls = Tls()
    http_api_response_headers: dict[str, str] = {}
    sentinel: dict[str, Any] = {}
    autopilot: Autopilot = Autopilot()
    snapshot_agent: SnapshotAgent = SnapshotAgent()
    plugin: dict[str, Plugin] = {}
    limits: Limits = Limits()
    audit: Audit = Audit()
    reporting: dict[str, Any] = {}
    keyring: dict[str, dict[str, Any]] = {}
    consul: dict[str, dict[str, Any]] = {}
    vault: dict[str, dict[str, Any]] = {}
    eventlog: Eventlog = Eventlog()
    chaos: Chaos = Chaos()


class Config(Settings, frozen=True, kw_only=True):
    """The effective settings and their origins.

    In `dev_mode`, state and directories are temporary. `origins` maps the dotted path of each
    explicit setting to "file:line", "-flag" or "-dev". `sources` holds the absolute paths of
    the loaded files and directories.
    """

    dev_mode: bool = False
    origins: dict[str, str] = msgspec.field(default_factory=dict)
    sources: tuple[str, ...] = ()

    @property
    def plugins(self) -> dict[str, dict[str, Any]]:
        """Each driver's `config` as written."""
        return {name: plugin.config for name, plugin in self.plugin.items()}

    @property
    def other_regions(self) -> tuple[str, ...]:
        """The regions that this node's server may federate with."""
        regions = self.server.federated_regions if self.server.enabled else []
        return tuple(sorted(set(regions) - {self.region}))

    def origin(self, path: str) -> str:
        """Return where a setting was set, as an error prefix such as "server.hcl:3: ", or ""."""
        location = self.origins.get(path, "")
        return f"{location}: " if location else ""
