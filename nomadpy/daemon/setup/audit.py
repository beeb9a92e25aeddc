"""Build the audit log from the configuration."""

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from msgspec.structs import replace

from nomadpy.acl.principal import Principal
from nomadpy.api.audit import AuditLog, Filter
from nomadpy.config.blocks import AuditSink
from nomadpy.config.model import Config
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.rotating_file import RotatingFile

log = logs.get(__name__)

# A full disk must not lock the operator out, and this log must not fill one.
_UNCONFIGURED = AuditSink(
    delivery_guarantee="best-effort", rotate_bytes=20 << 20, rotate_duration=0, rotate_max_files=4
)


def audit_sink(config: Config) -> AuditSink:
    """Return the configured or default sink, with its path filled in."""
    default = AuditSink() if config.audit.enabled else _UNCONFIGURED
    sink = next(iter(config.audit.sink.values()), default)
    return replace(sink, path=sink.path or f"{config.data_dir}/audit/audit.log")


def audit_log(
    config: Config,
    who: Callable[[str], Awaitable[Principal | None]],
    *,
    address: str,
    clock: Clock,
    entropy: Entropy,
) -> AuditLog | None:
    """Open the audit log, or return None if the configuration disables it. who, address: see AuditLog. Raises ConfigError."""
    enabled = config.audit.enabled
    if enabled is False:
        return None
    sink, file = audit_sink(config), None
    try:
        if enabled or not config.dev_mode:
            file = _open(sink, clock)
    except OSError as cause:
        if enabled:
            location = config.origin("audit.enabled")
            raise ConfigError(
                f"{location}cannot open the audit log {sink.path}: {cause}"
            ) from cause
        log.error("failed to open the audit log", file=sink.path, error=str(cause))
    filters = tuple(
        Filter(tuple(rule.endpoints), tuple(rule.stages), tuple(rule.operations))
        for rule in config.audit.filter.values()
    )
    return AuditLog(
        file,
        filters,
        who,
        address=address,
        enforced=sink.delivery_guarantee == "enforced",
        clock=clock,
        entropy=entropy,
        all_reads=bool(enabled),
    )


def apply_audit_settings(
    audit: AuditLog, config: Config, values: Mapping[str, str], clock: Clock
) -> None:
    """Apply the cluster's `audit.*` settings, or without any, return to the default. Raises ConfigError.

    Unlike the block, these keep the log's size bounded and its delivery best-effort by default, because they apply to every
    agent immediately, and undoing them needs the API.
    """
    default = audit_sink(config)
    sink = replace(
        default,
        delivery_guarantee=values.get("audit.delivery_guarantee", default.delivery_guarantee),
        rotate_max_files=int(values.get("audit.rotate_max_files", default.rotate_max_files)),
    )
    try:
        file = _open(sink, clock) if values or not config.dev_mode else None
    except OSError as cause:
        raise ConfigError(f"it cannot open the audit log {sink.path}: {cause.strerror}") from cause
    audit.reconfigure(file, enforced=sink.delivery_guarantee == "enforced", all_reads=bool(values))


def _open(sink: AuditSink, clock: Clock) -> RotatingFile:
    return RotatingFile(
        Path(sink.path),
        clock,
        max_bytes=sink.rotate_bytes,
        max_age_ns=sink.rotate_duration,
        keep=sink.rotate_max_files,
        mode=int(sink.mode, 8),
        ignore_umask=True,
    )
