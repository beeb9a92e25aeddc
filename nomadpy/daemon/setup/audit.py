"""Build the audit log from the configuration."""

from collections.abc import Awaitable, Callable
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
    """Open the audit log, or return None if it is disabled. who, address: see AuditLog. Raises ConfigError."""
    enabled = config.audit.enabled
    if enabled is False or (enabled is None and config.dev_mode):
        return None
    sink = audit_sink(config)
    path = Path(sink.path)
    try:
        file = RotatingFile(
            path,
            clock,
            max_bytes=sink.rotate_bytes,
            max_age_ns=sink.rotate_duration,
            keep=sink.rotate_max_files,
            mode=int(sink.mode, 8),
            ignore_umask=True,
        )
    except OSError as cause:
        if not enabled:
            log.error("failed to open the audit log", file=str(path), error=str(cause))
            return None
        location = config.origin("audit.enabled")
        raise ConfigError(f"{location}cannot open the audit log {path}: {cause}") from cause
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
