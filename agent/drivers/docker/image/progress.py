"""Summarize the progress of an image pull from the daemon's messages. Pure.

The daemon reports a layer's size only when its download starts, so the total is a lower bound until all have
started.
"""

from typing import Any

from nomadpy.hcl.durations import format_duration
from nomadpy.runtime.units import SECOND

_UNITS = ("B", "KiB", "MiB", "GiB")
# The statuses that the daemon reports for a layer, in order.
_DOWNLOADED = ("Verifying Checksum", "Download complete", "Extracting", "Pull complete")
_COMPLETE_STATUSES = ("Already exists", "Pull complete")
_STARTED_STATUSES = ("Pulling fs layer", "Waiting", "Downloading", *_DOWNLOADED)


class _Layer:
    """A layer that must be downloaded. total: 0 while its size is unknown."""

    def __init__(self) -> None:
        self.current = 0
        self.total = 0
        self.downloaded = False
        self.done = False


class PullProgress:
    """One pull. Times are monotonic seconds."""

    def __init__(self, now_s: float) -> None:
        self._started_s = now_s
        self._layers: dict[str, _Layer] = {}

    @property
    def downloads(self) -> bool:
        """Whether any layer must be downloaded. Pulling a cached image only compares digests."""
        return bool(self._layers)

    @property
    def total(self) -> int:
        """The compressed size in bytes of the missing layers, as far as it is known."""
        return sum(layer.total for layer in self._layers.values())

    def take(self, message: dict[str, Any]) -> None:
        """Apply one progress message from the daemon."""
        status, name = str(message.get("status", "")), str(message.get("id", ""))
        if status not in _STARTED_STATUSES or not name:
            return
        layer = self._layers.setdefault(name, _Layer())
        if status == "Downloading":
            detail = message.get("progressDetail") or {}
            layer.current = int(detail.get("current") or 0)
            layer.total = max(int(detail.get("total") or 0), layer.current)
        elif status in _DOWNLOADED:
            layer.downloaded, layer.current = True, layer.total
            layer.done = layer.done or status in _COMPLETE_STATUSES

    def text(self, now_s: float) -> str:
        """Format the progress, such as `120 MiB of 480 MiB, 9.0 MiB/s, about 40s left`."""
        layers = list(self._layers.values())
        if not layers:
            return "waiting for the registry to list the layers"
        done = sum(layer.done for layer in layers)
        if all(layer.downloaded for layer in layers):
            return f"{size_text(self.total)} downloaded, {done} of {len(layers)} layers unpacked"
        current = sum(layer.current for layer in layers)
        bounded = all(layer.total or layer.downloaded for layer in layers)
        at_least = "" if bounded else "at least "
        text = f"{size_text(current)} of {at_least}{size_text(self.total)}"
        elapsed_s = now_s - self._started_s
        if current and elapsed_s > 0:
            left_s = max(1, round((self.total - current) * elapsed_s / current))
            rate = f"{size_text(round(current / elapsed_s))}/s"
            text += f", {rate}, {at_least or 'about '}{format_duration(left_s * SECOND)} left"
        return text


def size_text(size: int) -> str:
    """Format a size for display: `512 B`, `1.4 MiB`, `480 MiB`."""
    value, unit = float(size), 0
    while value >= 1024 and unit < len(_UNITS) - 1:
        value, unit = value / 1024, unit + 1
    digits = 1 if unit and value < 10 else 0
    return f"{value:.{digits}f} {_UNITS[unit]}"
