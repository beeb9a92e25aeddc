"""Read an image's HEALTHCHECK result from Docker's container inspect output. Pure."""

from __future__ import annotations

from typing import Any

import msgspec

from nomadpy.models.allocations.health_events import IMAGE_CHECK, IMAGE_CHECK_FAILED

_MAX_OUTPUT = 200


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
