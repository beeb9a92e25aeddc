"""Find the cause of a symptom by comparing the new instances with a control: an instance of the last good version."""

from msgspec.structs import replace

from nomadpy.models.stacks.observations import Observation
from nomadpy.server.applications.releases.judging.comparison import Comparison
from nomadpy.server.applications.releases.judging.symptoms import FAILING_S, Symptom
from nomadpy.server.applications.releases.judging.trials import describe_check, kind_of

_EXPERIMENT_S = 20
"""How long a control serves if nothing suggests that it does better."""
_SHARED_ERRORS = 3
_TELLING_ERRORS = 20
"""If a path fails this often in a row while a control runs, some of those requests have reached the control."""
_URL_REQUESTS = 3
_MIXED_INTERVALS = 3
_MIXED_REQUESTS = 6
_MIXED_RATIO = 0.3
"""A control takes at most half of the requests, so the errors of a broken path stay well above this share."""


class Experiment:
    """Follows the observations in which the controls serve."""

    def __init__(self, symptom: Symptom) -> None:
        self.symptom = symptom
        self.failure: str | None = None
        """Why the new instances are worse."""
        self.is_shared = False
        """The controls have the symptom too."""
        self.has_helped = False
        """The symptom's path has worked part of the time, although no log shows that the controls served those requests."""
        self.is_over = False
        self._since_s: float | None = None
        self._pages_since_s: dict[tuple[str, str], float] = {}
        self._comparisons: dict[str, Comparison] = {}
        self._requests = self._errors = self._mixed_intervals = 0
        self._has_recovered = False

    def add(self, observation: Observation, now_s: float, symptom: Symptom | None) -> None:
        """Take an observation, and the symptom that remains as of then."""
        if self._since_s is None:
            self._since_s = now_s
            return  # Its requests are from before the controls served.
        if self.symptom.is_server_error:
            tallies = (replace(t, errors={}) if t.status < 500 else t for t in observation.tallies)
            observation = replace(observation, tallies=tuple(tallies))
        self._check_pages(observation, now_s)
        patience_s = self._compare(observation, now_s)
        self._follow_path(observation)
        is_lasting = symptom is not None and symptom.is_lasting
        # Errors on another path, such as one that has always failed, say nothing about this one.
        path = None if self._is_about_url else self.symptom.path or self.symptom.subject
        old_errors = max(
            (entry.old_errors(path) for entry in self._comparisons.values()), default=0
        )
        # A front end's control also calls the new instances of its backend, so their errors look like its own.
        is_attributable = not (observation.has_backend_control and self.symptom.path)
        self.is_shared = is_lasting and (
            any(kind_of(page) == "outage" for page in observation.pages)
            or (is_attributable and old_errors >= _SHARED_ERRORS)
            or self._errors == self._requests >= _TELLING_ERRORS
        )
        # While the control seems to do better, wait twice as long as a trial does, because a retry starts from zero.
        is_due = (
            now_s - self._since_s >= max(_EXPERIMENT_S, 2 * patience_s) and not self._pages_since_s
        )
        is_partly_failing = 0 < self._errors < self._requests or self._mixed_intervals > 0
        # Once the path works again, any other symptom needs an experiment of its own.
        is_cured = (symptom is None or self._has_recovered) and not is_partly_failing
        self.is_over = self.has_helped or (is_due and (self.is_shared or is_cured))

    @property
    def _is_about_url(self) -> bool:
        return "://" in (self.symptom.path or "")

    def _check_pages(self, observation: Observation, now_s: float) -> None:
        worse = {(p.job_id, p.page): p for p in observation.pages if kind_of(p) != "outage"}
        self._pages_since_s = {key: self._pages_since_s.get(key, now_s) for key in worse}
        for key, page in worse.items():
            if now_s - self._pages_since_s[key] >= FAILING_S:
                self.failure = describe_check(page)

    def _compare(self, observation: Observation, now_s: float) -> float:
        """Return how many seconds the comparisons should get."""
        for tally in observation.tallies:
            if tally.job_id not in self._comparisons:
                self._comparisons[tally.job_id] = Comparison(tally.job_id)
        longest_s = 0.0
        for comparison in self._comparisons.values():
            comparison.add(observation.tallies, now_s)
            reason, patience_s = comparison.result()
            self.failure = self.failure or reason
            longest_s = max(longest_s, patience_s)
        return longest_s

    def _follow_path(self, observation: Observation) -> None:
        """No log shows which instance has served a check of a URL, or a request that reached a service through another."""
        if self.symptom.path and self._is_about_url:
            self._requests += _URL_REQUESTS
            self._errors += round(_URL_REQUESTS * observation.url_errors.get(self.symptom.path, 0))
        for tally in observation.tallies if observation.has_backend_control else ():
            if tally.path == self.symptom.path:
                self._requests += tally.requests
                self._errors += tally.failed
        if self._errors < self._requests and self._requests >= _MIXED_REQUESTS:
            is_mixed = self._errors >= _MIXED_RATIO * self._requests
            self._mixed_intervals = self._mixed_intervals + 1 if is_mixed else 0
            self._has_recovered = not self._errors
            self._requests = self._errors = 0
        self.has_helped = self._mixed_intervals >= _MIXED_INTERVALS
