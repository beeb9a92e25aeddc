"""Make the `requests` library follow the rule in http_proxy.py instead of its own."""

from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter

from nomadpy.runtime.network.http_proxy import proxy_for


class ProxyAdapter(HTTPAdapter):
    """Chooses the proxy again for each request, including those that follow a redirect."""

    def __init__(self, choose: Callable[[str], str | None] = proxy_for) -> None:
        super().__init__()
        self._choose = choose

    def send(
        self, request: requests.PreparedRequest, *args: Any, **kwargs: Any
    ) -> requests.Response:
        """See HTTPAdapter. Raises ValueError if the proxy's URL is unusable."""
        url = request.url or ""
        proxy = self._choose(url)
        # After a redirect, the session adds the login of the proxy that its own rule chose.
        request.headers.pop("Proxy-Authorization", None)
        kwargs["proxies"] = {urlsplit(url).scheme: proxy} if proxy else {}
        return super().send(request, *args, **kwargs)


def follow_proxy_rule(
    session: requests.Session, choose: Callable[[str], str | None] = proxy_for
) -> requests.Session:
    """Configure a session, and return it."""
    for prefix in ("http://", "https://"):
        session.mount(prefix, ProxyAdapter(choose))
    return session
