"""`server { autoscaler { ... } }`: the built-in autoscaler and its external metrics sources.

The `apm` blocks match the Nomad Autoscaler's. Jobs can query only the sources configured here.
"""

import base64
import re
from typing import Any
from urllib.parse import urlsplit

import msgspec

from nomadpy.hcl.suggest import did_you_mean
from nomadpy.models.base import Duration
from nomadpy.runtime.units import SECOND

DRIVERS = ("prometheus", "url")
RESERVED = ("nomad-apm", "proxy", "dispatch")
"""The built-in sources."""
_CONFIG = ("address", "basic_auth_password", "basic_auth_user", "ca_cert")
_HEADER = "header_"
_POOL_TIMES = (
    "evaluation_interval",
    "cooldown",
    "unneeded_time",
    "timeout",
    "node_timeout",
    "drain_timeout",
)


class Apm(msgspec.Struct, frozen=True, kw_only=True):
    """A metrics source. `driver` defaults to the block's name.

    `config` accepts address, ca_cert (a file), basic_auth_user, basic_auth_password and
    header_NAME.
    """

    driver: str = ""
    config: dict[str, Any] = {}


class ApplicationSizing(msgspec.Struct, frozen=True, kw_only=True):
    """evaluate_after: how long a task is observed before its first recommendation."""

    evaluate_after: Duration = 86_400 * SECOND
    sample_interval: Duration = 60 * SECOND


class ScaledPool(msgspec.Struct, frozen=True, kw_only=True):
    """A node pool that a script scales, by at most `max_step` nodes per request.

    A node is unneeded once at most `unneeded_percent` of it has been allocated for
    `unneeded_time`. `timeout` limits one script call, and `node_timeout` limits how long nodes
    then take to join or go down.
    """

    command: str = ""
    args: list[str] = []
    min: int = 0
    max: int = 0
    max_step: int = 10
    evaluation_interval: Duration = 10 * SECOND
    cooldown: Duration = 60 * SECOND
    unneeded_percent: int = 50
    unneeded_time: Duration = 600 * SECOND
    timeout: Duration = 300 * SECOND
    node_timeout: Duration = 900 * SECOND
    drain_timeout: Duration = 1800 * SECOND


class AutoscalerBlock(msgspec.Struct, frozen=True, kw_only=True):
    """The `autoscaler` block. Its defaults apply to policies that do not set their own."""

    enabled: bool = True
    default_cooldown: Duration = 300 * SECOND
    default_evaluation_interval: Duration = 10 * SECOND
    apm: dict[str, Apm] = {}
    dynamic_application_sizing: ApplicationSizing = ApplicationSizing()
    node_pool: dict[str, ScaledPool] = {}


def driver_of(name: str, apm: Apm) -> str:
    """The driver of a source."""
    return apm.driver or name


def headers_of(apm: Apm) -> dict[str, str]:
    """Return the headers for each request to a source."""
    headers = {
        key.removeprefix(_HEADER): str(value)
        for key, value in apm.config.items()
        if key.startswith(_HEADER)
    }
    if user := str(apm.config.get("basic_auth_user") or ""):
        pair = f"{user}:{apm.config.get('basic_auth_password') or ''}"
        headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"
    return headers


def autoscaler_errors(block: AutoscalerBlock) -> list[tuple[str, str]]:
    """Return the errors, each with the setting's name within the block."""
    problems: list[tuple[str, str]] = []
    if block.default_cooldown < 0:
        problems.append(("default_cooldown", "must not be negative"))
    if block.default_evaluation_interval < SECOND:
        problems.append(("default_evaluation_interval", "must be at least 1s"))
    for name, apm in block.apm.items():
        problems += [(f"apm.{name}", problem) for problem in _apm_errors(name, apm)]
    sizing = block.dynamic_application_sizing
    if sizing.evaluate_after < 0:
        problems.append(("dynamic_application_sizing.evaluate_after", "must not be negative"))
    if not SECOND <= sizing.sample_interval <= 3600 * SECOND:
        problems.append(("dynamic_application_sizing.sample_interval", "must be between 1s and 1h"))
    for name, pool in block.node_pool.items():
        if name == "all" or not re.fullmatch(r"[a-zA-Z0-9_-]{1,128}", name):
            problems.append(
                (f"node_pool.{name}", "must be labeled with the name of a pool that nodes can join")
            )
        problems += [(f"node_pool.{name}.{key}", problem) for key, problem in _pool_errors(pool)]
    return problems


def _pool_errors(pool: ScaledPool) -> list[tuple[str, str]]:
    problems: list[tuple[str, str]] = []
    if not pool.command.startswith("/"):
        problems.append(
            ("command", "must be the absolute path of the script that adds and removes nodes")
        )
    if pool.max < max(1, pool.min):
        problems.append(("max", "is required, and must be at least 1 and no less than min"))
    for key, minimum, maximum in (
        ("min", 0, 100_000),
        ("max_step", 1, 100),
        ("unneeded_percent", 0, 100),
    ):
        if not minimum <= getattr(pool, key) <= maximum:
            problems.append((key, f"must be between {minimum} and {maximum}"))
    problems += [
        (key, "must be between 1s and 8760h")
        for key in _POOL_TIMES
        if not SECOND <= getattr(pool, key) <= 8760 * 3600 * SECOND
    ]
    return problems


def _apm_errors(name: str, apm: Apm) -> list[str]:
    problems: list[str] = []
    if name in RESERVED:
        problems.append("has the name of a built-in source; choose another name")
    driver = driver_of(name, apm)
    if driver not in DRIVERS:
        problems.append(f"driver must be one of {', '.join(DRIVERS)}, not {driver!r}")
    for key, value in apm.config.items():
        if key not in _CONFIG and not key.startswith(_HEADER):
            hint = did_you_mean(key, _CONFIG)
            problems.append(f"config has no setting {key!r}. {hint}".rstrip())
        elif not isinstance(value, str | int | float) or any(c in str(value) for c in "\r\n\0"):
            problems.append(f"config.{key} must be a single-line string")
    if not _is_address(str(apm.config.get("address") or "")):
        problems.append(
            "requires config.address, a URL such as http://10.0.0.5:9090; put credentials in "
            "basic_auth_user, not in the URL"
        )
    return problems


def _is_address(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return (
            parts.scheme in ("http", "https")
            and bool(parts.hostname)
            and (parts.port is None or parts.port > 0)
            and parts.username is None
            and not any(char.isspace() for char in url)
        )
    except ValueError:
        return False
