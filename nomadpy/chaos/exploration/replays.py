"""Find the trials that the values of -replay name. Pure, and raises CliError."""

from collections.abc import Iterable, Mapping, Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration.attempts import Recording
from nomadpy.chaos.exploration.calls import Step
from nomadpy.chaos.exploration.combinations import Checks
from nomadpy.chaos.exploration.trials import AND, RESEND, RESEND_CONCURRENTLY, SEND, Sequel, Trial
from nomadpy.models.faults import VOLUME_FULL


class MissingCallError(CliError):
    """The call of a second failure did not happen."""

    def __init__(self, spec: str, steps: Iterable[Step]) -> None:
        super().__init__(
            f'Cannot replay "{spec}", because the first failure does not lead to that call. The calls are: {_listed(steps)}'
        )


def resolve(
    failure: str,
    rest: str,
    recordings: Sequence[Recording],
    obstacles: Mapping[str, str],
    checks: Checks,
) -> tuple[list[Trial], str]:
    """Return a trial for each request that a value applies to, and its second failure, if any.

    The call of a second failure is known only once the first has been tried. obstacles: as in `Preview.volume_obstacles`.
    """
    subject, _, sequel = rest.partition(AND)
    spec = f"{failure}={rest}"
    requests = {r.name: r.request for r in recordings if not r.prelude}
    action, _, rival = sequel.partition("=")
    is_resend = failure in (RESEND, RESEND_CONCURRENTLY)
    if (is_resend and subject not in requests) or (action == SEND and rival not in requests):
        raise CliError(
            f'Cannot replay "{spec}", because there is no such request. The requests are: {"; ".join(requests)}'
        )
    if failure == VOLUME_FULL and obstacles.get(subject):
        raise CliError(f"Cannot fill the volumes of {subject}: {obstacles[subject]}")
    then = Sequel(action, request=rival) if action in (RESEND, SEND) else None
    trials = []
    for recording in recordings:
        steps = {str(step): step for step in _steps(recording)}
        if failure == VOLUME_FULL and subject in obstacles and not recording.prelude:
            trials.append(Trial(recording.name, failure, service=subject))
        elif is_resend and subject == recording.name:
            trials.append(Trial(recording.name, failure))
        elif subject in steps:
            trials.append(Trial(recording.name, failure, steps[subject], then=then))
    if not trials:
        calls = _listed(step for recording in recordings for step in _steps(recording))
        raise CliError(
            f'Cannot replay "{spec}", because no request makes that call or uses that volume. The calls are: {calls}'
        )
    by_name = {recording.name: recording.request for recording in recordings}
    trials = [t for t in trials if not t.resends or checks.judge_resends(by_name[t.request])]
    if not trials:
        raise CliError(
            f'Cannot judge "{spec}". The request needs $CHAOS_ID, and either -invariant or an idempotency key.'
        )
    return trials, "" if then else sequel


def with_second_failure(trial: Trial, sequel: str, steps: Sequence[Step]) -> Trial | None:
    """Return the trial with a second failure, if its call is among the steps of an attempt at the first."""
    failure, _, subject = sequel.partition("=")
    step = next((step for step in steps if str(step) == subject), None)
    return trial._replace(then=Sequel(failure, step)) if step else None


def _steps(recording: Recording) -> list[Step]:
    return [*recording.varying, *recording.misses, *recording.own_steps]


def _listed(steps: Iterable[Step]) -> str:
    return "; ".join(dict.fromkeys(map(str, steps))) or "none"
