"""Describe a failed HTTP request without aiohttp's own text, which may include the request's headers."""

import os

import aiohttp


def describe_failure(cause: Exception) -> str:
    """Return the reason, to follow "cannot reach ADDRESS: "."""
    if isinstance(cause, aiohttp.ClientSSLError):
        return "the TLS handshake failed"
    if isinstance(cause, aiohttp.ClientConnectorDNSError):
        return "its name does not resolve"
    if isinstance(cause, OSError) and cause.errno:
        return os.strerror(cause.errno).lower()
    return f"the request failed ({type(cause).__name__})"
