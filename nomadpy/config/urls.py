"""Validate the URLs of external services."""

from urllib.parse import urlsplit


def is_web_url(url: str) -> bool:
    """Whether this is an HTTP or HTTPS URL with a host and a usable port."""
    try:
        parts = urlsplit(url)
        return parts.scheme in ("https", "http") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
