"""The `job run` and `job plan` flags that preserve values from the running job."""

from typing import Any

from nomadpy.cli.core.flags import Flag, Options

PRESERVE = (
    Flag(
        "preserve-counts",
        "Keep the current group counts. Set to false to use the counts in the file. "
        "By default, a group with an enabled scaling policy keeps its count until the count in the file "
        "changes.",
    ),
    Flag("preserve-resources", "Keep the current task resources."),
)


def preserved(options: Options) -> dict[str, Any]:
    """Return the request fields for these flags."""
    body: dict[str, Any] = {"PreserveResources": options.on("preserve-resources")}
    if "preserve-counts" in options.given:
        body["PreserveCounts"] = options.on("preserve-counts")
    return body


def repeated(options: Options) -> list[str]:
    """Return the flags as given, for use in a suggested command."""
    values = ((flag.name, options.given.get(flag.name)) for flag in PRESERVE)
    return [
        f"-{name}" + ("" if enabled else "=false")
        for name, enabled in values
        if enabled is not None
    ]
