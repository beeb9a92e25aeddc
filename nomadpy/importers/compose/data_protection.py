"""Read the Compose extensions that control how volumes are replicated and backed up."""

from nomadpy.importers.docker import SHELL
from nomadpy.importers.source import Field
from nomadpy.models.nodes.volume_replica import DEFAULT_INTERVAL, ReplicationPolicy
from nomadpy.runtime.units import SECOND

REPLICATION = "x-nomadpy-replication"
_SETTINGS = ("enabled", "interval", "failover_max_age")


def replication_of(volume: Field) -> ReplicationPolicy | None:
    """Return the policy of a top-level volume, which is a boolean or a mapping. Raises InvalidRequestError."""
    setting = volume[REPLICATION]
    if not setting:
        return None
    if setting.is_text:
        return ReplicationPolicy(enabled=setting.flag())
    for key, entry in setting.entries().items():
        if key not in _SETTINGS:
            raise entry.error(f"is not a replication setting; use {', '.join(_SETTINGS)}")
    policy = ReplicationPolicy(
        enabled=setting["enabled"].flag(True),
        interval=round(setting["interval"].seconds(DEFAULT_INTERVAL / SECOND) * SECOND),
        failover_max_age=round(setting["failover_max_age"].seconds() * SECOND),
    )
    if problem := policy.problem():
        raise setting.error(f"is invalid: {problem}")
    return policy


def backup_commands(service: Field) -> dict[str, list[str]]:
    """Return a service's backup actions by name. As in `healthcheck`, a string runs in a shell."""
    commands = {}
    for name in ("before-backup", "after-backup"):
        if field := service[f"x-nomadpy-{name}"]:
            commands[name] = [*SHELL, field.required()] if field.is_text else field.texts()
            if not any(commands[name][:1]):
                raise field.invalid("a shell command, or a list of a program and its arguments")
    return commands
