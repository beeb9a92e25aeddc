"""Docker settings that several formats express the same way."""

import shlex

from nomadpy.importers.source import Field
from nomadpy.models.jobs.stack_meta import MAX_GRACE_PERIOD_S

SHELL = ["/bin/sh", "-c"]
NEEDS_VOLUMES = "this is a host path, so it needs a grant, or an entry in the client's volumes { allowed_paths }"
NEEDS_PRIVILEGED = "it needs a grant, or allow_privileged in the client's docker plugin"
MAX_KILL_TIMEOUT_S = 30
"""The default of a node's `client.max_kill_timeout`."""


def words(command: Field) -> list[str]:
    """Return a command's arguments. A string is split with shell rules."""
    try:
        return shlex.split(command.text()) if command.is_text else command.texts()
    except ValueError as cause:
        raise command.error("has an unterminated quote") from cause


def health_command(test: Field) -> list[str]:
    """Return a HEALTHCHECK's command, or an empty list for NONE."""
    kind, *rest = ["CMD-SHELL", test.text()] if test.is_text else test.texts() or ["NONE"]
    if kind == "NONE":
        return []
    if kind not in ("CMD", "CMD-SHELL") or not rest:
        raise test.error("must be CMD or CMD-SHELL with a command, or NONE")
    return rest if kind == "CMD" else [*SHELL, " ".join(rest)]


def health_grace_s(start_period_s: float, interval_s: float) -> float:
    """Return how long failures are ignored. Docker waits one interval before the first check, but nomadpy does not."""
    return max(start_period_s, interval_s)


def privileged(field: Field) -> bool:
    """Return the flag, and report its requirements."""
    if field.flag():
        field.differs(NEEDS_PRIVILEGED)
    return field.flag()


def grace_period(field: Field, usual_s: float, *, with_unit: bool = False) -> float:
    """Return a task's stop timeout in seconds, and report if it exceeds what nodes allow."""
    wait_s = field.seconds(usual_s) if with_unit else field.number(usual_s)
    if wait_s > MAX_GRACE_PERIOD_S:
        field.differs(
            f"clients kill the task after {MAX_GRACE_PERIOD_S // 3600}h unless you raise client.max_kill_timeout"
        )
    return wait_s
