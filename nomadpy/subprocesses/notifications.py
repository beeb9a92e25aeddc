"""The worker process that sends notifications, so that Apprise and slow receivers stay out of the server.

Libraries quote URLs and responses in their errors, so a failure is reported only as a known phrase or a status code.
"""

import contextlib
import io
import ipaddress
import logging
import os
import re
import socket
import ssl
import sys
import threading
from typing import Any

import requests
lazy import apprise
lazy import psutil

from nomadpy.models.cluster.alerts import Delivery, Reach
from nomadpy.models.network.addresses import destination_of
from nomadpy.runtime.network.http_proxy import proxy_for, through
from nomadpy.runtime.network.requests_proxy import ProxyAdapter
from nomadpy.subprocesses.serving import serve, serve_concurrently

TIMEOUT_S = 10
MAX_REQUEST_S = 25
"""How long a receiver can take in all, if it responds a little at a time."""
CONCURRENT = "concurrent"
"""The argument for a process that sends many HTTP requests at a time."""
BLOCKED = "this channel can reach only public addresses outside the cluster that the namespace's tasks can reach; ask an operator to add it with a management token"
_REASONS = {
    "ProxyError": "the HTTP proxy failed",
    "Connection refused": "connection refused",
    "Name or service not known|name resolution|No address associated": "the host name does not resolve",
    "CERTIFICATE_VERIFY_FAILED": "the server does not trust the receiver's TLS certificate",
    r"SSLError|\[SSL|STARTTLS": "the TLS handshake failed",
    "timed out": "timed out",
    "unreachable|No route to host": "the host is unreachable",
    "Connection reset|Connection aborted|unexpectedly closed": "the receiver closed the connection",
}
_GLOBAL_UNICAST = ipaddress.ip_network("2000::/3")
_CONNECTING = ("socket.connect", "socket.sendto")
_ENVIRONMENT_LOCK = threading.Lock()
_VERBATIM = (
    "NotifyEmail",
    "NotifyJSON",
    "NotifyXML",
    "NotifyForm",
    "NotifyPagerDuty",
    "NotifyNtfy",
)
_ALWAYS_MARKDOWN = ("NotifyDiscord", "NotifyMattermost")
"""These services render Markdown in what Apprise sends as plain text."""


def is_reachable(host: str, reach: Reach) -> bool:
    """Whether a restricted channel may connect to an IP address."""
    address = destination_of(host)
    if address is None or not address.is_global or address.is_multicast:
        return False
    # NAT64 and 6to4 addresses can lead to private IPv4 addresses.
    if isinstance(address, ipaddress.IPv6Address) and (
        address not in _GLOBAL_UNICAST or address.sixtofour
    ):
        return False
    return address not in map(destination_of, reach.denied) and any(
        address in ipaddress.ip_network(cidr, strict=False) for cidr in reach.allowed
    )


def inert(text: str) -> str:
    """Disarm a chat service's mentions, tags and disguised links with zero-width spaces and look-alike brackets."""
    text = re.sub(r"@|&(?=#?\w+;)|\](?=\()", "\\g<0>\u200b", text)
    return text.replace("<", "\u2039").replace(">", "\u203a")


class _Worker:
    """Makes one delivery at a time, for which Apprise may start threads."""

    def __init__(self, environment: dict[str, str]) -> None:
        self._reach: Reach | None = None
        self._was_blocked = False
        self._proxy: str | None = None
        self._environment = {**environment, "NETRC": os.devnull}
        if bundle := ssl.get_default_verify_paths().cafile:
            self._environment["REQUESTS_CA_BUNDLE"] = bundle

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check each connection as it is made, which covers redirects and DNS answers that change."""
        if self._reach is not None and event in _CONNECTING:
            address = arguments[1]
            if not (
                isinstance(address, tuple) and is_reachable(address[0], self._reach)
            ) or _is_own(address[0]):
                self._was_blocked = True
                raise PermissionError(BLOCKED)

    def choose_proxy(self, url: str) -> str | None:
        """Apply the rule, and remember its result for an error message. Only Apprise knows a service's URL."""
        self._proxy = proxy_for(url)
        return self._proxy

    def deliver(self, delivery: Delivery) -> str:
        """Return an error or ""."""
        self._reach, self._was_blocked = delivery.reach, False
        self._proxy = None
        # The concurrent deliveries of one process all have the same variables.
        with _ENVIRONMENT_LOCK:
            if os.environ != (environment := self._environment | delivery.environment):
                os.environ.clear()
                os.environ.update(environment)
        try:
            error = _request(delivery) if delivery.action in ("get", "post") else _notify(delivery)
        except Exception as cause:  # noqa: BLE001 - plugins can raise anything
            error = _reason(repr(cause)) or f"the request failed with {type(cause).__name__}"
        if error and self._was_blocked:
            return BLOCKED
        return f"{error} (sent{through(self._proxy)})" if error and self._proxy else error


class _ConcurrentWorker:
    """Makes HTTP requests, each entirely in one thread. No other thread can connect."""

    def __init__(self, environment: dict[str, str]) -> None:
        self._environment = environment
        self._threads: dict[int, tuple[_Worker, contextlib.ExitStack]] = {}

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """See _Worker."""
        if event not in _CONNECTING:
            return
        if threading.get_ident() not in self._threads:
            raise PermissionError(BLOCKED)
        worker, connections = self._threads[threading.get_ident()]
        worker.audit(event, arguments)
        # TLS takes over the original socket.
        connections.callback(_shut_down, connections.enter_context(arguments[0].dup()))

    def choose_proxy(self, url: str) -> str | None:
        """See _Worker."""
        worker, _ = self._threads[threading.get_ident()]
        return worker.choose_proxy(url)

    def deliver(self, delivery: Delivery) -> str:
        """See _Worker. The process is not killed for one slow receiver, so this ends its connections instead."""
        worker = _Worker(self._environment)
        with contextlib.ExitStack() as connections:
            self._threads[threading.get_ident()] = (worker, connections)
            timer = threading.Timer(MAX_REQUEST_S, connections.close)
            timer.start()
            error = worker.deliver(delivery)
            has_timed_out = timer.finished.is_set()
            timer.cancel()
            del self._threads[threading.get_ident()]
        return "timed out" if has_timed_out else error


def _shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _is_own(host: str) -> bool:
    """Whether this host has the address. A server can have public addresses that it does not advertise."""
    own = (entry.address for entries in psutil.net_if_addrs().values() for entry in entries)
    return destination_of(host) in map(destination_of, own)


def _request(delivery: Delivery) -> str:
    with requests.request(
        delivery.action,
        delivery.url,
        data=delivery.body.encode(),
        headers={"Content-Type": "application/json", "User-Agent": "nomadpy", **delivery.headers},
        timeout=TIMEOUT_S,
        allow_redirects=False,
        stream=True,
    ) as response:
        return (
            ""
            if 200 <= response.status_code < 300
            else f"the receiver returned status {response.status_code}"
        )


def _notify(delivery: Delivery) -> str:
    output = io.StringIO()
    logger = logging.getLogger("apprise")
    logger.handlers = [logging.StreamHandler(output)]
    logger.setLevel(logging.DEBUG)
    asset = apprise.AppriseAsset(
        app_id="nomadpy",
        app_desc="nomadpy",
        async_mode=False,
        http_redirects=False,
        image_url_mask="",
        image_url_logo="",
    )
    url = delivery.url
    if url.startswith("pagerduty:"):
        # This makes the second message resolve the incident that the first one opened.
        url += f"{'&' if '?' in url else '?'}action=map&dedup={delivery.incident}"
    service = apprise.Apprise.instantiate(url, asset=asset)
    if service is None:
        return "Apprise does not accept this URL; check its scheme and format in Apprise's documentation, and percent-encode its username and password"
    if delivery.action == "validate":
        return ""
    if service.overflow_mode == apprise.OverflowMode.UPSTREAM:
        service.overflow_mode = apprise.OverflowMode.TRUNCATE
    texts, name = [delivery.title, delivery.body], type(service).__name__
    if name not in _VERBATIM:
        texts = [inert(text) for text in texts]
    if name in _ALWAYS_MARKDOWN and "format=markdown" not in url:
        texts = [re.sub(r"[\\*_~`|\[\]]", r"\\\g<0>", text) for text in texts]
    sender = apprise.Apprise(service, asset=asset)
    if sender.notify(title=texts[0], body=texts[1], notify_type=delivery.level, body_format="text"):
        return ""
    # The log also has the message itself, whose cause may sound like a delivery error.
    lines = [line for line in output.getvalue().splitlines() if "payload" not in line.lower()]
    return (
        _reason("\n".join(lines))
        or "the service rejected the message; check the URL's credentials and recipients"
    )


def _reason(details: str) -> str:
    if status := re.search(r"error=([345]\d\d)\b|\(([45]\d\d), b", details):
        return f"the receiver returned status {status[1] or status[2]}"
    return next((reason for pattern, reason in _REASONS.items() if re.search(pattern, details)), "")


if __name__ == "__main__":
    _kind = _ConcurrentWorker if CONCURRENT in sys.argv else _Worker
    _worker: _Worker | _ConcurrentWorker = _kind(dict(os.environ))
    sys.addaudithook(_worker.audit)
    # Apprise's plugins create their own sessions.
    vars(requests.sessions)["HTTPAdapter"] = lambda: ProxyAdapter(_worker.choose_proxy)
    if CONCURRENT in sys.argv:
        serve_concurrently(Delivery, _worker.deliver, max_memory=2 << 30)
    else:
        serve(Delivery, _worker.deliver, max_memory=1 << 30, no_memory="the response is too large")
