"""The registry of export formats."""

import re
from typing import Any

import yaml

from nomadpy.importers.export import compose, kubernetes
from nomadpy.importers.export.jobs import job_fields, units_of
from nomadpy.importers.registry import ALIASES
from nomadpy.importers.report import Finding, findings
from nomadpy.runtime.errors import InvalidRequestError

TARGETS = {"compose": compose.documents, "kubernetes": kubernetes.documents}


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002
        return True


# Go's YAML parsers treat more strings as numbers and bools than PyYAML does, so quote those too.
_Dumper.add_implicit_resolver(
    "tag:yaml.org,2002:float", re.compile(r"([yYnN]|[-+]?[\d._]+([eE][-+]?\d+)?|0o\d+)$"), None
)


def export(name: str, jobs: list[dict[str, Any]]) -> tuple[str, list[Finding]]:
    """Convert jobs in wire case to YAML, and return it with the report. Raises InvalidRequestError."""
    write = TARGETS.get(ALIASES.get(name.lower(), name.lower()))
    if write is None:
        raise InvalidRequestError(f'unknown format "{name}"; use one of {", ".join(TARGETS)}')
    fields = [job_fields(job) for job in jobs]
    units = units_of(fields)
    if not units:
        raise InvalidRequestError(
            "no main task uses the docker driver, so there is no image to run"
        )
    text = yaml.dump_all(write(units), Dumper=_Dumper, sort_keys=False, width=120)
    return text, findings(fields, {}, usual="this setting is not exported")
