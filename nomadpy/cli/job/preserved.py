"""The flags of `job run` and `job plan` that keep what the running job has."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.flags import Flag, Options

PRESERVE = (
    Flag(
        "preserve-counts",
        "Keep the counts that run now (=false takes those of the file). Without it, groups with an enabled scaling policy "
        "keep theirs until the count in the file changes.",
    ),
    Flag("preserve-resources", "Keep the resources that run now."),
)


def preserved(options: Options) -> dict[str, Any]:
    """Their part of the request."""
    body: dict[str, Any] = {"PreserveResources": options.on("preserve-resources")}
    if "preserve-counts" in options.given:
        body["PreserveCounts"] = options.on("preserve-counts")
    return body


def repeated(options: Options) -> list[str]:
    """The flags as they were given, for a command that does the same again."""
    given = ((flag.name, options.given.get(flag.name)) for flag in PRESERVE)
    return [f"-{name}" + ("" if on else "=false") for name, on in given if on is not None]
