"""Make `urllib` follow the rule in http_proxy.py instead of its own."""

import urllib.request
from typing import Any

from nomadpy.runtime.network.http_proxy import proxy_for


class ProxyHandler(urllib.request.ProxyHandler):
    """Pass one to `build_opener`. Opening a URL raises ValueError if the proxy's URL is unusable."""

    def __init__(self) -> None:
        super().__init__({"http": "", "https": ""})

    def proxy_open(self, req: urllib.request.Request, proxy: str, type: str) -> Any:  # noqa: ARG002
        """See the base class."""
        chosen = proxy_for(req.full_url)
        return super().proxy_open(req, chosen, type) if chosen else None
