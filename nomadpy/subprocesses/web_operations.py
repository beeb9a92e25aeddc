"""The messages between an agent (api/web_operations.py) and its worker (ui_worker/)."""

import msgspec


class OperationRequest(msgspec.Struct, frozen=True, kw_only=True):
    """subject: the name of the object. address: the agent's socket. host: the agent as the browser knows it."""

    method: str
    operation: str
    subject: str
    query: dict[str, str]
    token: str
    address: str
    host: str
    body: bytes = b""


class OperationResult(msgspec.Struct, frozen=True):
    """body: JSON if the HTTP status is 200, and otherwise the error. reason: why permission was denied."""

    status: int
    body: str
    reason: str = ""
    subcode: str = ""
    """As in NomadError."""
