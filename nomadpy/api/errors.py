"""Convert a NomadError into an HTTP response."""

from urllib.parse import quote

from nomadpy.acl.missing_permission import HEADER
from nomadpy.api.messages import Reply
from nomadpy.runtime.errors import NomadError

TEXT = "text/plain; charset=utf-8"
_PLAIN = " !\"#$&'()*+,/:;<=>?@[]^`{|}~"


def error_response(error: NomadError) -> Reply:
    """Return the response for an error, with its message as the body.

    The details `index`, `last_contact_ms` and `known_leader` become the usual query headers, so that a client can block on an
    object that does not exist yet. `reason` goes in its own header, because every denial has the same body.
    """
    headers = index_headers(error)
    if reason := refusal_reason(error):
        # Names in it come from the request.
        headers[HEADER] = quote(reason, safe=_PLAIN)
    if isinstance(delay_s := error.details.get("retry_after_s"), int):
        headers["Retry-After"] = str(delay_s)
    return text_response(error.status, error.message, headers)


def refusal_reason(error: NomadError) -> str:
    """Why permission was denied (acl/missing_permission.py); "" for other errors."""
    reason = error.details.get("reason")
    return reason if error.status == 403 and isinstance(reason, str) else ""


def text_response(status: int, text: str, headers: dict[str, str] | None = None) -> Reply:
    """Return a plain text response. An empty one has no Content-Type."""
    all_headers = {"Vary": "Accept-Encoding", **(headers or {})}
    if text:
        all_headers["Content-Type"] = TEXT
    return Reply(status, all_headers, text.encode("utf-8", "replace"))


def index_headers(error: NomadError) -> dict[str, str]:
    """Return the query headers from an error's details, if they include an index."""
    index = error.details.get("index")
    if not isinstance(index, int):
        return {}
    headers = {"X-Nomad-Index": str(index)}
    contact = error.details.get("last_contact_ms", 0)
    if isinstance(contact, int) and contact >= 0:
        headers["X-Nomad-Lastcontact"] = str(contact)
        known = error.details.get("known_leader", True)
        headers["X-Nomad-Knownleader"] = "true" if known else "false"
    return headers
