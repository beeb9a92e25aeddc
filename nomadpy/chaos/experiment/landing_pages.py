"""Tell a write's confirmation from a redirect to an error, login or setup page, which also ends with status 200. Pure."""

from urllib.parse import parse_qs, urlsplit

_SAMPLES = 3
"""An exploration warms up with this many writes."""
_NUMBER = "#"


class LandingPages:
    """Learns where the first successful writes end up. A part of the URL that differs among them can have any value."""

    def __init__(self) -> None:
        self._samples: list[list[str]] = []

    def is_usual(self, method: str, url: str) -> bool:
        """Return whether the last request of a successful write, after any redirects, is like those of the first writes."""
        parts = _parts(method, url)
        if len(self._samples) < _SAMPLES:
            self._samples.append(parts)
            return True
        comparable = [sample for sample in self._samples if len(sample) == len(parts)]
        return bool(comparable) and all(
            part in seen or len(set(seen)) > 1
            for part, *seen in zip(parts, *comparable, strict=True)
        )


def _parts(method: str, url: str) -> list[str]:
    parsed = urlsplit(url)
    segments = (_NUMBER if segment.isdigit() else segment for segment in parsed.path.split("/"))
    parameters = sorted(parse_qs(parsed.query, keep_blank_values=True))
    return [method, *segments, "&".join(name for name in parameters if not name.isdigit())]
