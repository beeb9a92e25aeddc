"""Validate channels, and decide where a team's channel may connect. Pure. Errors never quote a URL."""

import re
from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from nomadpy.config.urls import is_web_url
from nomadpy.feature_state.catalog.nodes import host_of
from nomadpy.feature_state.job_policies import JOB_POLICIES
from nomadpy.models.cluster.alerts import (
    CHANNEL_NAME,
    RUNS_CHANNEL,
    AlertChannelSpec,
    Reach,
)
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.engine.snapshot import Snapshot

MAX_URL = 4096
TYPES = ("apprise", "webhook", "alertmanager", "heartbeat", RUNS_CHANNEL)
_URL = re.compile(r"([a-z][a-z0-9]{1,31})://\S*")
_APPRISE_HOST = re.compile(
    r"hooks\.slack\.com|discord(app)?\.com|chat\.googleapis\.com"
    r"|[\w.-]+\.(logic\.azure|api\.powerplatform)\.com"
)
"""Apprise understands the webhook URLs that these services hand out."""
_SPLIT_PASSWORD = re.compile(r"^\w+://[^/?:]*:[^/?@]*@[^/?@]*@|[?&]pass=[^&;]*[&;][^&;=]+([&;]|$)")
"""Apprise would drop the rest of such a password, or connect to it as a host."""
# Other services and options can read files, run programs or use sockets on the server.
_TEAM_SCHEMES = "discord gchat gotify gotifys http https json jsons mailto mailtos mmost mmosts ntfy ntfys opsgenie pagerduty pover slack tgram workflows".split()
_TEAM_OPTIONS = "api-version auth bcc cc channel format from key mode name pass priority region sig smtp sp sv tags thread to token topic user verify".split()
_ALL_NETWORKS = ("0.0.0.0/0", "::/0")


def classify(spec: AlertChannelSpec, *, restricted: bool) -> tuple[str, str]:
    """Return a channel's type and URL scheme. Raises InvalidRequestError."""
    if not CHANNEL_NAME.fullmatch(spec.name):
        raise InvalidRequestError(
            "a channel name must be 1 to 64 letters, digits, dots, dashes or underscores"
        )
    if spec.min_severity not in ("warning", "critical"):
        raise InvalidRequestError("the minimum severity must be warning or critical")
    if spec.type not in ("", *TYPES):
        raise InvalidRequestError(f"the type must be one of {', '.join(TYPES)}")
    if spec.secret and spec.type != RUNS_CHANNEL:
        raise InvalidRequestError("only a channel of type runs has a secret")
    if (
        len(spec.url) > MAX_URL
        or not spec.url.isprintable()
        or not (match := _URL.fullmatch(spec.url))
    ):
        raise InvalidRequestError(
            f"the URL must look like scheme://..., with no spaces and at most {MAX_URL} characters"
        )
    scheme = match[1]
    is_web = scheme in ("http", "https")
    if (is_web or spec.type not in ("", "apprise")) and not is_web_url(spec.url):
        raise InvalidRequestError("this type of channel needs a valid http:// or https:// URL")
    is_generic = is_web and not _APPRISE_HOST.fullmatch(urlsplit(spec.url).hostname or "")
    channel_type = spec.type or ("webhook" if is_generic else "apprise")
    if channel_type == "apprise" and _SPLIT_PASSWORD.search(spec.url):
        raise InvalidRequestError(
            "percent-encode the URL's password: write @ as %40, & as %26 and ; as %3B"
        )
    if restricted and channel_type == "apprise":
        if is_generic or scheme not in _TEAM_SCHEMES:
            raise InvalidRequestError(
                f"this service requires a management token. Other tokens can use: {', '.join(_TEAM_SCHEMES)}"
            )
        options = filter(None, re.split(r"[?&;]", spec.url)[1:])
        if any(option.partition("=")[0] not in _TEAM_OPTIONS for option in options):
            raise InvalidRequestError(
                f"an option in the URL requires a management token. Other tokens can use: {', '.join(_TEAM_OPTIONS)}"
            )
    return channel_type, scheme


def reach_of(state: Snapshot, namespace: str, server_addresses: Iterable[str]) -> Reach:
    """Return the limits of a restricted channel. The cluster's hosts trust each other, so their public addresses are denied."""
    denied = [host_of(address) for address in server_addresses]
    for node in state.nodes():
        denied.append(host_of(node.http_addr))
        denied += [
            value
            for name, value in (node.attributes or {}).items()
            if name.endswith(("ip-address", "public-ipv4", "public-address"))
        ]
        for network in (node.node_resources.node_networks if node.node_resources else None) or ():
            denied += [address.address for address in network.addresses or ()]
    return Reach(
        allowed=tuple(dict.fromkeys(_egress(state, namespace))), denied=tuple(dict.fromkeys(denied))
    )


def _egress(state: Snapshot, name: str) -> Iterator[str]:
    """A team chooses its own egress, unless an admission policy may forbid that. Its admitted jobs then show what is allowed."""
    namespace = state.namespace(name)
    if (
        namespace
        and namespace.capabilities
        and namespace.capabilities.enabled_network_modes == ["none"]
    ):
        return
    if not len(state.rows(JOB_POLICIES)):
        yield from _ALL_NETWORKS
        return
    for job in state.jobs(name):
        modes = [
            group.networks[0].mode if group.networks else "" for group in job.task_groups or ()
        ]
        if any(mode != "none" for mode in modes):
            egress = job.network_policy.egress if job.network_policy else None
            yield from _ALL_NETWORKS if egress is None else egress.allow or ()
