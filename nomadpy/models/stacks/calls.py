"""The requests of the RPC methods for releases."""

import msgspec

from nomadpy.models.calls import JobScale, JobWrite
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.stacks.release import ReleaseOrigin, StackRevision
from nomadpy.models.stacks.trial import Page


class ReleaseSubmit(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Release.Submit.

    jobs: in dependency order. update_groups: the IDs of jobs that update one at a time. removed: for a dry run, the jobs that
    the submitter removes first. run_migrations: a rollback runs the migrations among its jobs instead of skipping them.
    expected: the release is rejected unless the stack is at this revision. promoted_from: its source, for the history.
    """

    stack: str
    jobs: tuple[JobWrite, ...] = ()
    update_groups: tuple[tuple[str, ...], ...] = ()
    rollback_to: int = 0
    run_migrations: bool = False
    origin: ReleaseOrigin = ReleaseOrigin()
    ignore_requests: bool = False
    dry_run: bool = False
    removed: tuple[str, ...] = ()
    expected: StackRevision | None = None
    promoted_from: str = ""
    options: WriteOptions = WriteOptions()


class ReleaseRollback(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Release.Rollback. versions: the stored version of each job to restore, in dependency order. See also ReleaseSubmit."""

    stack: str
    rollback_to: int
    versions: tuple[tuple[str, int], ...] = ()
    update_groups: tuple[tuple[str, ...], ...] = ()
    run_migrations: bool = False
    origin: ReleaseOrigin = ReleaseOrigin()
    dry_run: bool = False
    options: WriteOptions = WriteOptions()


class PromotionNote(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Stack.NotePromotion. target: where the release was promoted to."""

    stack: str
    release: int
    target: str
    options: WriteOptions = WriteOptions()


class ReleaseScale(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Release.Scale. changes: each as for Job.Scale, in this request's namespace."""

    stack: str
    changes: tuple[JobScale, ...] = ()
    origin: ReleaseOrigin = ReleaseOrigin()
    options: WriteOptions = WriteOptions()


class SecretsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Stack.MatchSecrets and Stack.StoreSecrets. The items can contain references (secret_references.py)."""

    path: str
    items: dict[str, str] = msgspec.field(default_factory=dict)
    options: WriteOptions = WriteOptions()


class UrlProbe(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Request URLs from a node's own ingress. One with a port goes to that port of the node's proxy.

    retired: the allocations that must not respond. The node waits briefly until its routes no longer have them.
    first_response_s: how long a URL that is known to serve HTTP may take to respond.
    """

    node_id: str
    urls: tuple[str, ...]
    retired: tuple[str, ...] = ()
    first_response_s: float = 0.0


NO_RESPONSE = 599
"""The status of a request that was dropped or timed out. HTTP does not assign this number."""
PORT_CLOSED = 597
"""The status of a request to an instance that refused the connection."""
REDIRECT_LOOP = 598
"""The status of a response whose redirects lead back to the URL that was requested."""


class UrlStatuses(Call, frozen=True, kw_only=True):
    """The HTTP statuses of a few requests to each URL. A URL has none if the node itself does not serve it."""

    statuses: dict[str, list[int]]


class PageTarget(Call, frozen=True, kw_only=True):
    """A page, and where one instance serves it. has_whole_host: the instance gets every path of the page's host name."""

    page: Page
    address: str
    port: int
    has_whole_host: bool = False


class InstanceProbe(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Request pages directly from an instance, on the node that runs it. timeout_s: for each page."""

    node_id: str
    targets: tuple[PageTarget, ...]
    timeout_s: float


class PageStatuses(Call, frozen=True, kw_only=True):
    """The HTTP status of each target, in order. It is an error only if every attempt was."""

    statuses: list[int]
