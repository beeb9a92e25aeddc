"""Find the settings of a node's `docker` plugin that a task depends on."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS

PRIVILEGED = "driver.docker.privileged.enabled"
VOLUMES = "driver.docker.volumes.enabled"
CAPS = "driver.docker.allow_caps"


class Need(NamedTuple):
    """what: the task's option, for messages. attribute: the node attribute that must list `value`."""

    what: str
    attribute: str
    value: str = "true"

    @property
    def pattern(self) -> str:
        """A regular expression for the attribute's value."""
        return f"(^|,)(all|{re.escape(self.value)})(,|$)"

    def is_met(self, attributes: Mapping[str, str]) -> bool:
        """Whether a node allows it. Clients of earlier releases do not report their capabilities."""
        if self.attribute == CAPS and CAPS not in attributes:
            return True
        return bool(re.search(self.pattern, attributes.get(self.attribute, "")))


def extra_caps(names: list[str]) -> list[str]:
    """Return the capabilities that a node does not allow by default."""
    plain = (name.lower().removeprefix("cap_") for name in names)
    return [name for name in dict.fromkeys(plain) if name not in DEFAULT_CAPS]


def needs_of(config: Mapping[str, Any]) -> Iterator[Need]:
    """Yield what a task's driver config needs beyond a node's defaults. Runtime references are not judged."""
    for option in ("privileged", "devices"):
        if config.get(option):
            yield Need(option, PRIVILEGED)
    for option in config.get("security_opt") or ():
        if option.endswith("unconfined"):
            yield Need(f"security_opt {option}", PRIVILEGED)
    for name in [] if config.get("privileged") else extra_caps(config.get("cap_add") or []):
        if "${" not in name:
            yield Need(f"cap_add {name.upper()}", CAPS, name)
    for volume in config.get("volumes") or ():
        if volume.startswith("/"):
            yield Need(f"the host path {volume.partition(':')[0]}", VOLUMES)
