"""Find the stacks whose last release has failed. Pure."""

from __future__ import annotations

from nomadpy.models.stacks.history import FAILED
from nomadpy.server.applications.releases.progress import is_replaced
from nomadpy.server.kernel.problems import HOUR, Condition, Facts, Results, command
from nomadpy.state import schema
from nomadpy.state.tables import releases


def failed_releases(facts: Facts) -> Results:
    """Report a failed release until the next one, for at most an hour. After a revert, nothing else shows it."""
    for namespace, stack in sorted(facts.state.tables[schema.RELEASES.name].index_keys("stack")):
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
        yield Condition("release-failed", f"stack/{stack}", namespace, release.id).problem(
            "critical" if failure.cause == "requests" and not goes_back else "warning",
            " ".join([f"Release {release.number} failed.", *release.details]).removesuffix("."),
            f"See {command('stack history', namespace, stack)}, then {next_step}.",
            group=f"job/{namespace}/{failure.job_id}" if failure.job_id else "",
        )
