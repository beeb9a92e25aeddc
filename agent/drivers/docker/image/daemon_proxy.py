"""Find the HTTP proxy settings of the Docker daemon, including the login that `docker info` hides. Blocking."""

import contextlib
import itertools
import json
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import psutil

from nomadpy.runtime.network.http_proxy import ProxyRule

HIDDEN_LOGIN = "xxxxx:xxxxx@"
_DEFAULT_CONFIG = "/etc/docker/daemon.json"
_SETTINGS = ("http-proxy", "https-proxy")


def daemon_proxies(info: Mapping[str, Any]) -> ProxyRule:
    """Return the daemon's rule. info: the output of `docker info`. A login that cannot be found stays HIDDEN_LOGIN."""
    http, https, exceptions = (
        str(info.get(name) or "") for name in ("HttpProxy", "HttpsProxy", "NoProxy")
    )
    return ProxyRule(_with_login(http), _with_login(https), exceptions)


def _with_login(proxy: str) -> str:
    """A login is only ever sent to the proxy for which it was configured."""
    if HIDDEN_LOGIN not in proxy:
        return proxy
    matching = (url for url in _known_proxies() if "@" in url and _address(url) == _address(proxy))
    return next(matching, proxy)


def _address(proxy: str) -> str:
    return proxy.rpartition("@")[2].rstrip("/")


def _known_proxies() -> Iterator[str]:
    """Yield the proxies of this host's daemons, in their order of precedence, and then the agent's own."""
    for process in psutil.process_iter(["name"]):
        with contextlib.suppress(psutil.Error):
            # Another user's process, such as a task, could supply a login of its own.
            if process.info["name"] == "dockerd" and process.uids().real in (0, os.getuid()):
                flags = _flags(process.cmdline())
                yield from (flags.get(name, "") for name in _SETTINGS)
                yield from _configured(flags.get("config-file", _DEFAULT_CONFIG))
                yield from ProxyRule.from_environment(process.environ())[:2]
    yield from ProxyRule.from_environment()[:2]


def _flags(arguments: list[str]) -> dict[str, str]:
    words = [word for argument in arguments for word in argument.split("=", 1)]
    return {name[2:]: value for name, value in itertools.pairwise(words) if name.startswith("--")}


def _configured(path: str) -> list[str]:
    try:
        proxies = json.loads(Path(path).read_bytes())["proxies"]
        return [str(proxies.get(name, "")) for name in _SETTINGS]
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return []
