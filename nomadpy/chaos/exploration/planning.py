"""Plan an exploration's first trials from its recordings. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration import combinations
from nomadpy.chaos.exploration.attempts import Recording
from nomadpy.chaos.exploration.scope import Scope
from nomadpy.chaos.exploration.trials import Omission, Trial, plan_trials
from nomadpy.models.faults import VOLUME_FULL

MAX_TRIALS = 5000


@dataclass
class Plan:
    """The trials to start with, and those that are left out."""

    trials: list[Trial] = field(default_factory=list)
    omissions: list[Omission] = field(default_factory=list)
    unlikely: set[Trial] = field(default_factory=set)
    """The races between requests that seem to share no data."""


def plan_search(
    recordings: Sequence[Recording], obstacles: Mapping[str, str], scope: Scope
) -> Plan:
    """Return the single failures, and then the combinations. Raises CliError if there are too many.

    obstacles: as in `Preview.volume_obstacles`.
    """
    plan = Plan()
    usual = [recording for recording in recordings if not recording.prelude]
    combined: list[Trial] = []
    for recording in recordings:
        singles, omissions = plan_trials(
            recording.name, recording.own_steps, with_kills=scope.with_kills
        )
        plan.trials += singles + combinations.plan_misses(recording)
        plan.omissions += omissions
        if not recording.prelude:
            _add_full_volumes(plan, recording, obstacles)
        overlaps, omissions = combinations.plan_overlaps(recording, usual, scope.checks)
        combined += overlaps
        plan.omissions += omissions
        unrelated = {
            rival.name for rival in usual if not combinations.may_conflict(recording, rival)
        }
        plan.unlikely.update(
            trial for trial in overlaps if trial.then and trial.then.request in unrelated
        )
    if len(plan.trials) > MAX_TRIALS:
        raise CliError(
            f"The requests have {len(plan.trials)} failures to try, but the limit is {MAX_TRIALS}. Explore fewer at a time."
        )
    plan.trials += combined
    return plan


def _add_full_volumes(plan: Plan, recording: Recording, obstacles: Mapping[str, str]) -> None:
    for service in sorted(recording.services & obstacles.keys()):
        if reason := obstacles[service]:
            plan.omissions.append(Omission(recording.name, service, (VOLUME_FULL,), reason))
        else:
            plan.trials.append(Trial(recording.name, VOLUME_FULL, service=service))
