"""Parse the `policy` block in a group's `scaling` block, using the Nomad Autoscaler's format. Pure.

Takes the block in API form, `{"check": [{"cpu": [{"query": ..., "strategy": [{"target-value": [{...}]}]}]}]}`, and
returns a Policy or all of the block's errors.

Names and defaults come from the Nomad Autoscaler documentation: "Scaling Policies" and the strategy plugins.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec

from nomadpy.hcl.durations import parse_duration
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.jobspec.schedules.cron import error_of, next_launch
from nomadpy.scheduler.scaling.strategies import SETTINGS, Strategy, read_strategy

NOMAD_APM = "nomad-apm"
"""The default source, which measures the group's resource usage."""
MAX_CHECKS = 20
MAX_QUERY = 4096
MIN_INTERVAL_NS = 1_000_000_000
MAX_DURATION_NS = 366 * 86_400 * 1_000_000_000
WINDOW_NS = 60_000_000_000
_MINUTE_NS = 60_000_000_000

_POLICY = {
    "check",
    "cooldown",
    "cooldown_on_scale_up",
    "evaluation_interval",
    "on_check_error",
    "schedule",
    "target",
}
_CHECK = {
    "group",
    "on_error",
    "query",
    "query_window",
    "query_window_offset",
    "schedule",
    "source",
    "strategy",
}


class Schedule(msgspec.Struct, frozen=True):
    """A recurring period in UTC, from the cron time `start` until just before the next `end`, or for `duration_ns`."""

    start: str = ""
    end: str = ""
    duration_ns: int = 0

    def is_active(self, now_ns: int) -> bool:
        """Whether the time is in the period. An empty schedule is always active."""

        def occurred(cron: str, after_ns: int) -> bool:
            return (next_launch(cron, after_ns) or now_ns + 1) <= now_ns

        if not self.end:
            return not self.start or occurred(self.start, now_ns - self.duration_ns)
        minutes = range(0, now_ns + 1, _MINUTE_NS)
        latest = bisect_left(minutes, True, key=lambda at_ns: not occurred(self.start, at_ns))
        return not occurred(self.end, minutes[latest])


class Check(msgspec.Struct, frozen=True, kw_only=True):
    """A metric to measure and the strategy to apply to it.

    group: checks in the same group are alternatives, so those with no recommendation are ignored. on_error: fail,
    ignore, or "" to use the policy's setting. window_ns: how far back to query a source that has history, or 0 for
    the current value only. offset_ns: how long ago the window ends.
    """

    name: str
    query: str
    strategy: Strategy
    source: str = NOMAD_APM
    group: str = ""
    on_error: str = ""
    window_ns: int = WINDOW_NS
    offset_ns: int = 0
    schedule: Schedule = Schedule()


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """How often a group is evaluated, and with which checks. `cooldown_up_ns` applies after scaling out."""

    checks: tuple[Check, ...]
    interval_ns: int
    cooldown_ns: int
    cooldown_up_ns: int
    schedule: Schedule = Schedule()


class Read(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed policy. errors: its errors; if there are any, it must not be used. ignored: unknown settings."""

    policy: Policy
    problems: list[str]
    ignored: list[str]


class Defaults(msgspec.Struct, frozen=True, kw_only=True):
    """Defaults for settings that a policy omits. They match the Nomad Autoscaler's."""

    interval_ns: int = 10_000_000_000
    cooldown_ns: int = 300_000_000_000


def read_policy(
    block: Mapping[str, Any] | None, defaults: Defaults, *, sources: Iterable[str] = ()
) -> Read:
    """Return the policy with its errors. sources: the available sources, or () to accept any name."""
    problems: list[str] = []
    block = block or {}
    ignored = unknown_settings(block, _POLICY, "")
    interval_ns = read_duration(
        block, "evaluation_interval", defaults.interval_ns, problems, low=MIN_INTERVAL_NS
    )
    cooldown_ns = read_duration(block, "cooldown", defaults.cooldown_ns, problems)
    cooldown_up_ns = read_duration(block, "cooldown_on_scale_up", cooldown_ns, problems)
    on_error = _on_error(block, "on_check_error", problems)
    checks: list[Check] = []
    check_blocks = list(labelled(block.get("check")))
    if len(check_blocks) > MAX_CHECKS:
        problems.append(f"has {len(check_blocks)} checks, but the limit is {MAX_CHECKS}")
        check_blocks = []
    known = tuple(sources)
    for name, body in check_blocks:
        check, errors = _check(name, body, on_error, known)
        problems += [f'check "{name}": {problem}' for problem in errors]
        ignored += unknown_settings(body, _CHECK, f'check "{name}"')
        for strategy, settings in labelled(body.get("strategy")):
            ignored += unknown_settings(
                settings, SETTINGS.get(strategy, settings), f'check "{name}"'
            )
        if check is not None:
            checks.append(check)
    names = [check.name for check in checks]
    problems += [f'duplicate check name "{n}"' for n in sorted(set(names)) if names.count(n) > 1]
    policy = Policy(
        checks=tuple(checks),
        interval_ns=interval_ns,
        cooldown_ns=cooldown_ns,
        cooldown_up_ns=cooldown_up_ns,
        schedule=_schedule(block, problems),
    )
    return Read(policy=policy, problems=problems, ignored=ignored)


def labelled(value: Any) -> Iterable[tuple[str, dict[str, Any]]]:
    """Yield the labels and bodies of blocks such as `check "NAME" {}`, from HCL or handwritten JSON."""
    for part in value if isinstance(value, list) else [value]:
        for label, inner in part.items() if isinstance(part, dict) else ():
            body = inner[0] if isinstance(inner, list) and len(inner) == 1 else inner
            yield str(label), body if isinstance(body, dict) else {}


def _check(
    name: str, body: dict[str, Any], on_error: str, sources: tuple[str, ...]
) -> tuple[Check | None, list[str]]:
    problems: list[str] = []
    source = _text(body, "source", problems) or NOMAD_APM
    if sources and source not in sources:
        offered = ", ".join(sorted(sources))
        problems.append(
            f'unknown source "{source}"; available: {offered}. To add one, configure it '
            f'on the servers: server {{ autoscaler {{ apm "{source}" {{ ... }} }} }}'
        )
    query = _text(body, "query", problems)
    if len(query) > MAX_QUERY:
        problems.append(f"the query is {len(query)} characters long, but the limit is {MAX_QUERY}")
    strategies = list(labelled(body.get("strategy")))
    if len(strategies) != 1:
        problems.append(f"requires exactly one strategy block; found {len(strategies)}")
        return None, problems
    strategy, errors = read_strategy(*strategies[0])
    problems += errors
    if not body.get("query") and strategy is not None and strategy.measures:
        problems.append("requires a query")
    window_ns = (
        0
        if body.get("query_window") == "instant"
        else read_duration(body, "query_window", WINDOW_NS, problems)
    )
    offset_ns = read_duration(body, "query_window_offset", 0, problems)
    check_on_error = _on_error(body, "on_error", problems)
    if strategy is None:
        return None, problems
    return (
        Check(
            name=name,
            query=query,
            strategy=strategy,
            source=source,
            group=_text(body, "group", problems),
            on_error=check_on_error or on_error,
            window_ns=window_ns,
            offset_ns=offset_ns,
            schedule=_schedule(body, problems),
        ),
        problems,
    )


def _schedule(parent: Mapping[str, Any], problems: list[str]) -> Schedule:
    if (value := parent.get("schedule")) is None:
        return Schedule()
    body = value[0] if isinstance(value, list) and len(value) == 1 else value
    if not isinstance(body, dict) or set(body) not in ({"start", "end"}, {"start", "duration"}):
        problems.append("schedule must be one block with start, and either end or duration")
        return Schedule()
    crons = {name: str(body[name]) for name in ("start", "end") if name in body}
    for name, cron in crons.items():
        if len(cron) > 256 or len(cron.split()) != 5 or error_of(cron) or not next_launch(cron, 0):
            problems.append(
                f"schedule {name} must be a five-field cron expression that occurs, not {cron[:80]!r}"
            )
            return Schedule()
    duration_ns = read_duration(body, "duration", 0, problems, low=MIN_INTERVAL_NS)
    return Schedule(crons["start"], crons.get("end", ""), duration_ns)


def unknown_settings(body: Mapping[str, Any], known: Collection[str], where: str) -> list[str]:
    """Return a message for each unknown setting in a block."""
    location = f"{where}: " if where else ""
    return [
        f'{location}unknown setting "{name}". {did_you_mean(name, sorted(known))}'.rstrip()
        for name in body
        if name not in known
    ]


def _text(body: Mapping[str, Any], name: str, problems: list[str]) -> str:
    value = body.get(name)
    if value is None or isinstance(value, str):
        return value or ""
    problems.append(f"{name} must be a string, not {value!r}"[:200])
    return ""


def _on_error(body: Mapping[str, Any], name: str, problems: list[str]) -> str:
    value = _text(body, name, problems)
    if value not in ("", "fail", "ignore"):
        problems.append(f'{name} must be "fail" or "ignore", not "{value[:80]}"')
    return value


def read_duration(
    body: Mapping[str, Any], name: str, default: int, problems: list[str], *, low: int = 0
) -> int:
    """Return a duration in nanoseconds, or `default` if it is missing or invalid. Errors are added to `problems`."""
    value = body.get(name)
    if value is None:
        return default
    try:
        duration = parse_duration(value) if isinstance(value, str) else None
    except ValueError:
        duration = None
    if duration is None:
        problems.append(f'{name} must be a duration such as "30s", not {str(value)[:80]!r}')
        return default
    if not low <= duration <= MAX_DURATION_NS:
        problems.append(f"{name} must be between {low // 1000000000}s and one year, not {value}")
        return default
    return duration
