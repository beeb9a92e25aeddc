"""A trial: the checks that a service's new instances must pass while its old ones still serve."""

from typing import Literal

from nomadpy.models.base import Wire

TrialState = Literal["checking", "comparing", "warming", "passed", "failed"]


class Page(Wire, frozen=True, kw_only=True):
    """A request that goes directly to an instance of a registered service.

    - hosts: the values to try for the Host header.
    - port: the instance's own port, if the service has only a name.
    - url: where visitors find the page, if the ingress routes to this service.
    - may_be_unused: nothing shows that anyone requests it, so the new version may remove it.
    """

    service: str
    path: str = "/"
    hosts: tuple[str, ...] = ()
    port: int = 0
    url: str = ""
    uses_tls: bool = False
    may_be_unused: bool = False


class Trial(Wire, frozen=True, kw_only=True):
    """One job's trial.

    Its first new instances get no requests while it is `checking` them, and their usual share while it is `comparing`. If they
    needed time to start, it is then `warming`, and checks each later instance too.

    - pages: those that worked on an old instance.
    - compared: the routed services that have enough requests for a comparison.
    - old_index: the newest job modify index among the old instances.
    - admitted_index: new instances that were created after this index get no requests.
    - reason: what is in doubt, or why it failed.
    """

    state: TrialState = "checking"
    pages: tuple[Page, ...] = ()
    compared: tuple[str, ...] = ()
    old_index: int = 0
    admitted_index: int = 0
    is_slow_to_start: bool = False
    reason: str = ""
