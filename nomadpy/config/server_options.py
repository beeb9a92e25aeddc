"""The settings of the `server` block that the server reads under the same name.

One field here is a complete setting. The block and `ServerSettings` both inherit it, so it is parsed, validated, passed to the server
and listed in the settings reference.
"""

import typing
from collections.abc import Callable, Iterator
from typing import Annotated, Any, NamedTuple

import msgspec

PRIORITY_CAP = 32_766


class Rule(NamedTuple):
    """A field's annotation that restricts its value. problem: follows the setting's name in the error."""

    allows: Callable[[Any], bool]
    problem: str


def between(low: int, high: int, note: str = "") -> Rule:
    """Return a rule that includes both bounds."""
    return Rule(lambda value: low <= value <= high, f"must be between {low} and {high}{note}")


def not_negative(note: str = "") -> Rule:
    """Return a rule that allows zero."""
    return Rule(lambda value: value >= 0, f"must not be negative{note}")


POSITIVE = Rule(lambda value: value > 0, "must be greater than zero")
_PROBES = Rule(
    lambda count: count == 0 or 3 <= count <= 1000,
    "must be between 3 and 1000, or 0 to disable suspicion",
)


class ServerOptions(msgspec.Struct, frozen=True, kw_only=True):
    """See the module."""

    plan_on_followers: bool = False
    """Whether followers plan while a full batch waits; see server/workloads/scheduling/follower_worker.py."""
    suspect_after_probes: Annotated[int, _PROBES] = 4
    job_default_priority: int = 50
    job_max_priority: Annotated[int, between(1, PRIORITY_CAP)] = 100
    job_max_count: int = 50_000
    image_limit_mb: Annotated[int, not_negative("; 0 disables image uploads")] = 20 * 1024
    """The total size of each namespace's images."""
    run_files_limit_mb: Annotated[int, not_negative("; 0 disables run files")] = 20 * 1024
    """The total size of the inputs and outputs of each namespace's runs."""
    restrict_privileged_ports: bool = True
    """Whether ports below 1024 are limited to the default namespace and to namespaces that list them."""
    require_declared_ports: bool = True
    """Whether a job outside the default namespace can expose only the host ports that its `network` block declares."""
    isolate_namespace_history: bool = True
    """Whether usage and volume backups from before a namespace was created are hidden from it."""
    strict_network_policy: bool = True
    """Whether network policy extends to mapped ports, the proxy and each task's `network_mode`."""
    data_dir: str = ""


def broken_rules(block: msgspec.Struct) -> Iterator[tuple[str, str]]:
    """Yield the name and the problem of each field that violates its rule."""
    for name, hint in typing.get_type_hints(type(block), include_extras=True).items():
        for rule in typing.get_args(hint):
            if isinstance(rule, Rule) and not rule.allows(getattr(block, name)):
                yield name, rule.problem
