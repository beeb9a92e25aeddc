"""Validate the audit log settings."""

from typing import TYPE_CHECKING

from nomadpy.config.blocks import AuditFilter, AuditSink

if TYPE_CHECKING:
    from nomadpy.config.model import Config

GUARANTEES = ("enforced", "best-effort")
STAGES = ("*", "OperationReceived", "OperationComplete")


def audit_errors(config: Config) -> list[str]:
    """Return the errors in the audit settings, with their locations."""
    sinks = config.audit.sink
    problems = [problem for name, sink in sinks.items() for problem in _sink(config, name, sink)]
    if len(sinks) > 1:
        problems.append(
            f"{config.origin('audit.sink')}audit has {len(sinks)} sinks, but only one is supported"
        )
    for name, audit_filter in config.audit.filter.items():
        problems += _filter(config, name, audit_filter)
    return problems


def _sink(config: Config, name: str, sink: AuditSink) -> list[str]:
    path = f"audit.sink.{name}"
    problems: list[str] = []

    def require_one_of(setting: str, allowed: tuple[str, ...]) -> None:
        value = getattr(sink, setting)
        if value not in allowed:
            location = config.origin(f"{path}.{setting}")
            problems.append(
                f"{location}{path}.{setting} {value!r} is not one of {', '.join(allowed)}"
            )

    require_one_of("type", ("file",))
    require_one_of("format", ("json",))
    require_one_of("delivery_guarantee", GUARANTEES)
    if sink.path and not sink.path.startswith("/"):
        problems.append(f"{config.origin(f'{path}.path')}{path}.path must be an absolute path")
    if not (sink.mode.isdigit() and set(sink.mode) <= set("01234567") and len(sink.mode) <= 4):
        location = config.origin(f"{path}.mode")
        problems.append(f'{location}{path}.mode must be an octal file mode, such as "0600"')
    if min(sink.rotate_bytes, sink.rotate_duration, sink.rotate_max_files) < 0:
        problems.append(f"{config.origin(path)}{path}: rotation limits must not be negative")
    return problems


def _filter(config: Config, name: str, audit_filter: AuditFilter) -> list[str]:
    path = f"audit.filter.{name}"
    problems: list[str] = []
    if audit_filter.type != "HTTPEvent":
        problems.append(f"{config.origin(f'{path}.type')}{path}.type must be HTTPEvent")
    unknown = [stage for stage in audit_filter.stages if stage not in STAGES]
    if unknown:
        location = config.origin(f"{path}.stages")
        problems.append(
            f"{location}{path}.stages: {unknown[0]!r} is not one of {', '.join(STAGES)}"
        )
    if not (audit_filter.endpoints and audit_filter.stages and audit_filter.operations):
        # An event must match all three lists, so an empty list would filter nothing.
        problems.append(f"{config.origin(path)}{path} requires endpoints, stages and operations")
    return problems
