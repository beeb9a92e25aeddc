"""The error raised when a node cannot satisfy a resource request."""


class GrantError(Exception):
    """The node cannot satisfy the request. The message is the exhausted dimension."""
