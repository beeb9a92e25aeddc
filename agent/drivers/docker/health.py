"""Read an image's HEALTHCHECK result from Docker's container inspect output. Pure."""

import re
from typing import Any

import msgspec

from nomadpy.models.allocations.health_events import IMAGE_CHECK, IMAGE_CHECK_FAILED

_MAX_OUTPUT = 200
_FROZEN = re.compile(r"cannot exec in a paused|the container `\w+` is paused")


class Health(msgspec.Struct, frozen=True):
    """status: starting | healthy | unhealthy | unknown. why: the output of the last check, if it failed."""

    status: str
    why: str = ""

    @property
    def failing(self) -> str:
        """Why the check has not passed; "" when it has, or may have."""
        if self.status in ("healthy", "unknown"):
            return ""
        return self.why or "not passing yet"

    @property
    def sentence(self) -> str:
        """The message for the task event."""
        if self.status == "unhealthy":
            return f"{IMAGE_CHECK_FAILED}: {self.why or 'no reason given'}"
        return f"{IMAGE_CHECK}{'passed' if self.status == 'healthy' else 'started'}"


def health_of(facts: dict[str, Any]) -> Health | None:
    """Read the health from a container's inspect output. Returns None if it has no check."""
    health = (facts.get("State") or {}).get("Health") or {}
    status = str(health.get("Status") or "none")
    if status == "none":
        return None
    runs = health.get("Log") or []
    last = runs[-1] if runs else {}
    if not last.get("ExitCode"):
        return Health(status)
    output = " ".join(str(last.get("Output") or "").split())
    if len(output) > _MAX_OUTPUT:
        output = f"{output[:_MAX_OUTPUT]}..."
    return Health(status, f"exit code {last['ExitCode']}{f': {output}' if output else ''}")


def was_frozen(facts: dict[str, Any]) -> bool:
    """Whether the last check could not start because the container was frozen, as it is while its volumes are captured."""
    runs = ((facts.get("State") or {}).get("Health") or {}).get("Log") or [{}]
    return bool(runs[-1].get("ExitCode") and _FROZEN.search(str(runs[-1].get("Output"))))
