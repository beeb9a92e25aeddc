"""Find the ingress routes whose requests fail or are slow. Pure."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.jobspec.dependencies import targets
from nomadpy.models.calls.services import IngressTraffic
from nomadpy.models.cluster.alerts import Alert, Severity
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.network.request_summary import SLOW_MS
from nomadpy.models.network.requests import PathRequests, ServiceRequests, StuckRequests
from nomadpy.runtime.units import SECOND
from nomadpy.server.alerts.dependency_checks import host_causes
from nomadpy.server.kernel.problems import (
    MINUTE,
    Condition,
    Facts,
    Problem,
    Results,
    Unknown,
    command,
    timestamp,
)
from nomadpy.server.workloads.deployments.traffic import ServiceKey
from nomadpy.state.engine.table import values

MIN_ERROR_RATIO = 0.05
MIN_SLOW_RATIO = 0.05
MIN_SLOW_REQUESTS = 3
STUCK_ALERT_S = 20
SUSPECT_LATENCY_MS = MIN_SLOW_RATIO * SLOW_MS
"""The lowest mean latency that a slow service can have."""
_WAITS_S = {"ingress-errors": 60, "ingress-slow": 180}
_RECENT_RELEASE_NS = 30 * MINUTE
_MAX_NAMED_BACKENDS = 3


def suspects(facts: Facts) -> Iterator[ServiceKey]:
    """Yield the services whose figures these checks need, besides those with a high mean latency."""
    for traffic in facts.failing_traffic:
        if failure_ratio(traffic.ingress) >= MIN_ERROR_RATIO:
            yield traffic.namespace, traffic.service
    for alert in values(facts.state.rows(ALERTS)):
        if alert.kind in _WAITS_S:
            yield _service_key(alert)


def error_alert_starts_ns(facts: Facts) -> dict[ServiceKey, int]:
    """Return the start times of the stored `ingress-errors` alerts."""
    alerts = values(facts.state.rows(ALERTS))
    return {
        _service_key(alert): alert.start_time for alert in alerts if alert.kind == "ingress-errors"
    }


def failure_ratio(traffic: IngressTraffic) -> float:
    """Return the share of requests that get a server error or reach a broken page."""
    failures_per_s = traffic.errors_per_s + traffic.broken_per_s
    return failures_per_s / max(traffic.requests_per_s, failures_per_s) if failures_per_s else 0.0


def ingress_errors(facts: Facts) -> Results:
    """Report the services whose requests fail. Server errors come from HAProxy's counters, so they need no access log."""
    for traffic in facts.failing_traffic:
        ratio = failure_ratio(traffic.ingress)
        if ratio < MIN_ERROR_RATIO:
            continue
        condition = Condition("ingress-errors", f"service/{traffic.service}", traffic.namespace)
        service = _figures_of(facts, traffic.namespace, traffic.service)
        if traffic.namespace not in facts.requests and facts.state.rows(ALERTS).get(condition.id):
            # A new leader must not replace the stored details before it has its own.
            yield condition.unknown()
            continue
        yield _problem(
            facts,
            condition,
            "critical" if ratio >= 0.5 else "warning",
            f"{ratio:.0%} of requests to {_target(facts, condition, service)} {_symptom(traffic.ingress)}",
            service.jobs,
            service.failing_paths,
        )


def slow_requests(facts: Facts) -> Results:
    """Report the services whose requests are stuck, or whose responses often take seconds to start."""
    for namespace, figures in facts.requests.items():
        for service in figures.services:
            condition = Condition("ingress-slow", f"service/{service.service}", namespace)
            if (
                service.stuck >= MIN_SLOW_REQUESTS
                and service.longest_stuck_seconds >= STUCK_ALERT_S
            ):
                cause = (
                    f"{service.stuck} requests to {_target(facts, condition, service)} are stuck, "
                    f"and have had no response for up to {service.longest_stuck_seconds}s"
                )
                problem = _problem(
                    facts, condition, "warning", cause, service.jobs, service.stuck_paths
                )
                # The requests have done the waiting.
                yield problem._replace(wait_s=0)
                continue
            paths = [path for path in service.slowest_paths if not _is_long_poll(path)]
            slow = service.slow - sum(
                path.slow for path in service.slowest_paths if _is_long_poll(path)
            )
            if slow < max(MIN_SLOW_REQUESTS, MIN_SLOW_RATIO * service.requests):
                continue
            cause = (
                f"{slow / service.requests:.0%} of requests to {_target(facts, condition, service)} "
                f"take {SLOW_MS // 1000}s or more, and up to {service.max_ms / 1000:.0f}s"
            )
            yield _problem(facts, condition, "warning", cause, service.jobs, paths)
    for alert in values(facts.state.rows(ALERTS)):
        if alert.kind == "ingress-slow" and _lacks_evidence(facts, alert):
            yield Unknown(alert.id)


def _is_long_poll(path: PathRequests) -> bool:
    """Requests that do not normally take this long raise the alert while they are stuck."""
    return path.method == "GET" and not path.errors and path.p50_ms >= STUCK_ALERT_S * 1000


def _lacks_evidence(facts: Facts, alert: Alert) -> bool:
    figures = facts.requests.get(alert.namespace)
    if figures is None:
        return True
    service = _figures_of(facts, *_service_key(alert))
    return bool(figures.unreachable and service.jobs and not service.requests)


def _service_key(alert: Alert) -> ServiceKey:
    return alert.namespace, alert.subject.removeprefix("service/")


def _symptom(traffic: IngressTraffic) -> str:
    if not traffic.broken_per_s:
        return "fail with a 5xx status"
    if not traffic.errors_per_s:
        return "fail with a 4xx status on pages that used to work"
    return "fail with a 5xx status, or with a 4xx status on pages that used to work"


def _figures_of(facts: Facts, namespace: str, name: str) -> ServiceRequests:
    services = facts.requests[namespace].services if namespace in facts.requests else []
    return next((row for row in services if row.service == name), ServiceRequests(service=name))


def _stack_of(facts: Facts, namespace: str, job_ids: Sequence[str]) -> str:
    job = facts.state.job(namespace, job_ids[0]) if job_ids else None
    return owning_stack(job) or ""


def _target(facts: Facts, condition: Condition, service: ServiceRequests) -> str:
    """Name the URL, and the service as its owner knows it."""
    name = f'service "{service.service}"'
    if stack := _stack_of(facts, condition.namespace, service.jobs):
        compose_name = service.jobs[0].removeprefix(f"{stack}-")
        name = f'service "{compose_name}" of "{stack}"'
    return f"{service.urls[0]} ({name})" if service.urls else name


def _problem(
    facts: Facts,
    condition: Condition,
    severity: Severity,
    cause: str,
    job_ids: Sequence[str],
    worst_paths: Sequence[PathRequests | StuckRequests],
) -> Problem:
    namespace = condition.namespace
    if stack := _stack_of(facts, namespace, job_ids):
        inspect = command("stack traffic", namespace, stack)
    else:
        inspect = command("ingress traffic", namespace, condition.subject.removeprefix("service/"))
    restart_ns = _restart_ns(facts, condition, job_ids)
    next_step = f"See {inspect} and the application's logs."
    release = _recent_release(facts, condition, job_ids, restart_ns)
    if release and stack and len(facts.releases_of(facts.state, namespace, job_ids)) > 1:
        next_step += f" To undo the release, run {command('stack rollback', namespace, stack)}."
    problem = condition.problem(
        severity,
        cause + release + _backends(facts, namespace, job_ids),
        next_step,
        wait_s=_WAITS_S[condition.kind],
    )
    alert = replace(problem.alert, start_time=restart_ns, jobs=tuple(job_ids))
    if worst_paths:
        alert = replace(alert, worst_path=f"{worst_paths[0].method} {worst_paths[0].path}")
    return problem._replace(alert=alert)


def _backends(facts: Facts, namespace: str, job_ids: Sequence[str]) -> str:
    """Return a sentence that names the services behind the entry point, or "".

    Requests are measured only where they enter, so a proxy reports the errors of its backends.
    """
    entry = facts.state.job(namespace, job_ids[0]) if job_ids else None
    if entry is None:
        return ""
    dependencies = (facts.state.job(*key) for key in targets(entry) if key[0] == namespace)
    backends = [job for job in dependencies if job is not None and job.type == "service"]
    backends.sort(key=lambda job: job.submit_time, reverse=True)
    stack = _stack_of(facts, namespace, job_ids)
    prefix = f"{stack}-" if stack else ""
    names = [f'"{job.id.removeprefix(prefix)}"' for job in backends[:_MAX_NAMED_BACKENDS]]
    return f". The cause may be in {' or '.join(names)}, which it depends on" if names else ""


def _restart_ns(facts: Facts, condition: Condition, job_ids: Sequence[str]) -> int:
    """Return when the current problem began, or 0 if a stored alert already started under the same release."""
    stored = facts.state.rows(ALERTS).get(condition.id)
    if condition.kind == "ingress-errors":
        service = condition.subject.removeprefix("service/")
        onset_ns = facts.error_onsets_ns.get((condition.namespace, service), 0)
    else:
        has_returned = stored is not None and stored.clear_time
        onset_ns = facts.now_ns if has_returned else 0
    if stored is None:
        return onset_ns
    marks = facts.releases_of(facts.state, condition.namespace, job_ids)
    return onset_ns if any(stored.start_time < mark.time <= onset_ns for mark in marks) else 0


def _recent_release(
    facts: Facts, condition: Condition, job_ids: Sequence[str], restart_ns: int
) -> str:
    """Return a sentence about the last release before the problem began, or "" if there is none or a host is the likelier cause."""
    stored = facts.state.rows(ALERTS).get(condition.id)
    has_joined_incident = stored is not None and stored.incident != stored.id
    if has_joined_incident or condition.namespace in host_causes(facts):
        return ""
    latest_start_ns = facts.now_ns - _WAITS_S[condition.kind] * SECOND
    start_ns = restart_ns or (stored.start_time if stored else latest_start_ns)
    for mark in reversed(facts.releases_of(facts.state, condition.namespace, job_ids)):
        if mark.stack and mark.number == 1:
            break  # Everything begins after a stack's first release.
        was_undone = 0 < mark.undone_time <= start_ns
        if start_ns - _RECENT_RELEASE_NS <= mark.time <= start_ns and not was_undone:
            return f". This began after {mark.label} ({timestamp(mark.time)})"
    return ""
