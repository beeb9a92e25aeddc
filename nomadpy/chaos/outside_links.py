"""Find the dependencies outside the cluster that a job's configuration names. Pure.

Only hosts and ports are returned, because the rest of a value may be a secret.
"""

import contextlib
import ipaddress
import re
from collections.abc import Collection, Iterator, Mapping

from nomadpy.models.jobs.job import Job
from nomadpy.stacks.jobs import job_tasks

_MAX_VALUE = 4096
_HOST = r"(\[[0-9a-f:]{2,39}\]|[a-z0-9_.-]{1,253})(?::([0-9]{1,5}))?"
_URL = re.compile(
    rf"(?<![a-z0-9])([a-z][a-z0-9]*)(?:\+\w+)?://(?:\S*@)?{_HOST}(?![\w.:$-])", re.ASCII
)
_DOMAIN = re.compile(r"([\w-]{1,63}\.)+[a-z]{2,63}", re.ASCII)
_ADDRESS_VARIABLES = ("HOST", "HOSTNAME", "ADDR", "ADDRESS", "SERVER", "SERVERS", "ENDPOINT", "BROKERS", "URL")  # fmt: skip
_CLUSTER_DOMAINS = (".nomad", ".consul", ".cluster.local", ".localhost")
_DEFAULT_PORTS = {
    "amqp": 5672, "amqps": 5671, "http": 80, "https": 443, "ldap": 389, "ldaps": 636, "mongodb": 27017, "mysql": 3306,
    "nats": 4222, "postgres": 5432, "postgresql": 5432, "redis": 6379, "rediss": 6379, "smtp": 25, "smtps": 465,
    "ws": 80, "wss": 443,
}  # fmt: skip


def outside_dependencies(job: Job, own_hosts: Collection[str]) -> list[str]:
    """Return each as HOST:PORT, or as HOST if its port is unknown. own_hosts: the names of the application's routes."""
    endpoints = set[tuple[str, str]]()
    for _, task in job_tasks(job):
        env, config = task.env or {}, task.config or {}
        aliases = {
            re.split("[:=]", str(entry))[0].lower() for entry in config.get("extra_hosts") or ()
        }
        named = [*_in_variables(env), *((host, "") for host in aliases)]
        for text in (*env.values(), *(config.get("args") or ())):
            named += _in_urls(str(text))
        endpoints.update(pair for pair in named if pair[0] in aliases or _is_outside(pair[0]))
    with_port = {host for host, port in endpoints if port}
    return sorted(
        f"{host}:{port}" if port else host
        for host, port in endpoints
        if host not in own_hosts and (port or host not in with_port)
    )


def _in_urls(text: str) -> Iterator[tuple[str, str]]:
    for scheme, host, port in _URL.findall(text[:_MAX_VALUE].lower()):
        if port or scheme in _DEFAULT_PORTS:
            yield host, port or str(_DEFAULT_PORTS[scheme])


def _in_variables(env: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the values of variables such as SMTP_HOST, with the port in the value or in SMTP_PORT."""
    for name, value in env.items():
        if not name.upper().endswith(_ADDRESS_VARIABLES):
            continue
        port = env.get(re.sub(r"HOST(NAME)?$", "PORT", name), "")
        for entry in value[:_MAX_VALUE].lower().split(","):
            if match := re.fullmatch(_HOST, entry.strip()):
                yield match[1], match[2] or (port if port.isdecimal() else "")


def _is_outside(host: str) -> bool:
    with contextlib.suppress(ValueError):
        address = ipaddress.ip_address(host.strip("[]"))
        return not (address.is_loopback or address.is_unspecified)
    is_in_cluster = host.endswith(_CLUSTER_DOMAINS) or host.startswith("tasks.")
    return bool(_DOMAIN.fullmatch(host)) and not is_in_cluster
