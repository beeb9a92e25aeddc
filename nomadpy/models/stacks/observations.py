"""What the leader has seen of a release. Its verdict is a function of these values, so they are stored with it."""

from typing import Literal

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.stacks.trial import TrialState
from nomadpy.models.stacks.watch import QUIET_S

OBSERVATIONS_FORMAT = 16
"""The log format from which releases store their observations and their verdict."""
MAX_OBSERVATIONS = 600
"""A release keeps this many of its newest observations, which cover the longest watch."""

ControlState = Literal["none", "starting", "serving", "impossible", "needless"]
"""A control is `impossible` if a service's versions cannot overlap, and `needless` if the release changed only workers."""


class Tally(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The requests for one group of paths that one version of a job has served since the last observation."""

    service: str
    path: str
    """The method, host name and group of paths, or "" for all the quieter ones together."""
    job_id: str = ""
    """This is "" if the ingress had no instance to choose."""
    is_old: bool = False
    requests: int = 0
    errors: dict[str, int] = msgspec.field(default_factory=dict)
    """By visitor. A key is a hash of the address, or "" for all but the visitors with the most errors."""
    status: int = 0
    """The highest status among the errors."""
    is_comparable: bool = False
    """Whether an old instance has also served a visitor who got one of these errors."""
    median_ms: int = 0
    has_one_visitor: bool = False
    """Whether it has errors, and all of the service's requests in this observation came from one address."""

    @property
    def failed(self) -> int:
        """The number of errors."""
        return sum(self.errors.values())


class PageCheck(Wire, frozen=True, kw_only=True):
    """A page that failed on a new instance, with its status on an old one at the same time."""

    job_id: str
    page: str
    new_status: int
    old_status: int


class TrialCheck(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The situation of a job whose first instances are on trial."""

    state: TrialState
    waiting_index: int = 0
    """The newest create index among the checked instances that get no requests yet, or 0."""
    has_old_instance: bool = True
    is_alone: bool = True
    """No other service's new version gets requests, so none can be what breaks the old instances."""


class Crash(Wire, frozen=True, kw_only=True):
    """A task of a new instance has failed on its own."""

    job_id: str
    instance: str
    time: int
    """Unix nanoseconds, by the node's clock."""
    description: str
    is_final: bool = False
    """The job has failed permanently, so no further crash will follow."""


class Observation(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """One round of queries. The fields that list problems are empty if there were none."""

    time: int
    """Unix nanoseconds."""
    stage: str
    """This is `trial` while its services update, and then the release's phase. A `rollout` has only workers left to update."""
    watch_s: int = QUIET_S
    """How long the stack wants its releases to be watched."""
    tallies: tuple[Tally, ...] = ()
    pages: tuple[PageCheck, ...] = ()
    trials: dict[str, TrialCheck] = msgspec.field(default_factory=dict)
    updating: tuple[str, ...] = ()
    """During the trials, the services that are being replaced."""
    failing_urls: dict[str, int] = msgspec.field(default_factory=dict)
    """The status of each checked URL that returned only errors."""
    url_errors: dict[str, float] = msgspec.field(default_factory=dict)
    """The share of each checked URL's requests that failed, if any did."""
    is_blind: bool = False
    """No node responded to the request to check the URLs."""
    crashes: tuple[Crash, ...] = ()
    closed_ports: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """By job, the ports that its old instances had opened."""
    unhealthy: tuple[str, ...] = ()
    """The changed services that have no healthy instance."""
    disturbance: str = ""
    """Trouble that can hit some instances and spare others, such as a lost host. It completes "while ..."."""
    stopped: str = ""
    """The same for trouble that hits all instances, such as an unchanged database that is down."""
    control: ControlState = "none"
    """The state of the controls: the instances of the last good version that run for comparison."""
    has_backend_control: bool = False
    """One of those gets its requests from another service, so the access log cannot tell which ones it served."""
