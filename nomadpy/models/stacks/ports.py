"""What is known about the ports that a Compose service declares."""

import re
from collections.abc import Iterable

from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.models.network.service_tags import PORT_UNUSED

_GATE = re.compile(r"port \d+")
_SCHEMES = {"443": "https", "8443": "https"} | dict.fromkeys(
    ("22", "25", "53", "1883", "3306", "5432", "5672", "6379", "9092", "11211", "27017"), "tcp"
)


def scheme_of(task_port: str) -> str:
    """Guess the protocol from the TCP port that a task listens on. An unfamiliar one is assumed to be HTTP."""
    return _SCHEMES.get(task_port, "http")


def port_gates(checks: Iterable[AllocCheckStatus]) -> dict[str, bool]:
    """Return whether each "port N" has opened, or was assumed to be unused. One that is still awaited is left out."""
    return {
        check.check: not check.output.endswith(PORT_UNUSED)
        for check in checks
        if _GATE.fullmatch(check.check) and check.status == "success"
    }


def describe_closed(job_id: str, ports: Iterable[str]) -> str:
    """Explain that ports that the previous release listened on stayed closed. The text has no final period."""
    return (
        f'Job "{job_id}" no longer accepts connections on {", ".join(ports)}. Check that it listens on 0.0.0.0, '
        "or remove the port from the file"
    )
