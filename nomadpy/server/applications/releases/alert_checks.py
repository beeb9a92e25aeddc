"""Find the stacks whose last release has failed, has not passed, or is slow. Pure."""

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.models.stacks.history import DEPLOYED, FAILED
from nomadpy.server.applications.releases.judging.verdicts import OUTAGE_NOTE
from nomadpy.server.applications.releases.progress import is_replaced
from nomadpy.server.kernel.problems import HOUR, Condition, Facts, Results, command


def failed_releases(facts: Facts) -> Results:
    """Report a failed release until the next one, for at most an hour. After a revert, nothing else shows it."""
    for namespace, stack in sorted(facts.state.tables[RELEASES.name].index_keys("stack")):
        release = releases.of_stack(facts.state, namespace, stack)[0].release
        failure = release.failure
        if release.status != FAILED or failure is None or facts.now_ns > release.modify_time + HOUR:
            continue
        if any(is_replaced(facts.state, release, step) for step in release.steps):
            continue
        goes_back = bool(release.reverts) and all(
            step.state != "failed" for step in release.reverts
        )
        next_step = "deploy a fix"
        if not goes_back and release.number > 1:
            next_step += f", or run {command('stack rollback', namespace, stack)}"
        # A release that failed its trial names a job, whose old instances still serve.
        serves_errors = failure.cause == "requests" and not (goes_back or failure.job_id)
        yield Condition("release-failed", f"stack/{stack}", namespace, release.id).problem(
            "critical" if serves_errors else "warning",
            " ".join([f"Release {release.number} failed.", *release.details]).removesuffix("."),
            f"See {command('stack history', namespace, stack)}, then {next_step}.",
            group=f"job/{namespace}/{failure.job_id}" if failure.job_id else "",
        )


def unproven_releases(facts: Facts) -> Results:
    """Report a release that stays although it is in doubt, until the next one, for at most an hour."""
    for namespace, stack in sorted(facts.state.tables[RELEASES.name].index_keys("stack")):
        release = releases.of_stack(facts.state, namespace, stack)[0].release
        has_outage = release.phase in ("verify", "watch") and OUTAGE_NOTE in release.notes
        is_unknown = release.status == DEPLOYED and release.verdict == "unknown"
        if not (has_outage or is_unknown) or facts.now_ns > release.modify_time + HOUR:
            continue
        if any(is_replaced(facts.state, release, step) for step in release.steps):
            continue
        yield Condition("release-unproven", f"stack/{stack}", namespace, release.id).problem(
            "warning",
            " ".join([f"Release {release.number} is in doubt.", *release.notes]).removesuffix("."),
            f"Check what the stack depends on. To go back anyway, run {command('stack rollback', namespace, stack)}.",
        )


def slow_releases(facts: Facts) -> Results:
    """Report a release that has made a path much slower, until the next one, for at most an hour."""
    for namespace, stack in sorted(facts.state.tables[RELEASES.name].index_keys("stack")):
        row = releases.of_stack(facts.state, namespace, stack)[0]
        release = row.release
        if (
            not row.slowness
            or release.status != DEPLOYED
            or facts.now_ns > release.modify_time + HOUR
        ):
            continue
        yield Condition("release-slow", f"stack/{stack}", namespace, release.id).problem(
            "warning",
            f"Since release {release.number}, {row.slowness}",
            f"Deploy a fix, or run {command('stack rollback', namespace, stack)}.",
        )
