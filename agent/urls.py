"""Encode a URL for use in an HTTP request."""

from urllib.parse import quote, urlsplit

from yarl import URL

_SAFE_CHARS = "%/?:@!$&'()*+,;=[]"


def request_url(text: str) -> URL:
    """Escape characters that are invalid in a request, such as spaces. Raises ValueError.

    Everything else is kept verbatim. yarl would normalize escapes, which breaks signed URLs.
    """
    parts = urlsplit(text)
    path, query = (
        quote(part, _SAFE_CHARS, errors="surrogateescape") for part in (parts.path, parts.query)
    )
    return URL(parts._replace(path=path, query=query).geturl(), encoded=True)
