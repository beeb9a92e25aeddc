"""Find the templates whose text comes from whoever dispatches the job."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence

from nomadpy.jobspec.findings.blocks import Block

_META = re.compile(r"(?<!\$)\$\{\s*NOMAD_META_([\w.-]+)")
_RISK = "so anyone who can dispatch the job can read its secrets; use `data`, and read the input with `file` or `env`"


def in_templates(blocks: Sequence[Block]) -> Iterator[str]:
    """Yield a finding for each. blocks: those of a job, parents first."""
    rules = blocks[0].fields.get("ParameterizedJob")
    if rules is None:
        return
    keys = [*(rules.get("MetaRequired") or ()), *(rules.get("MetaOptional") or ())]
    sent = {_folded(str(key)) for key in keys}
    payload = ""
    for block in blocks:
        if block.kind == "task":
            payload = (block.fields.get("DispatchPayload") or {}).get("File") or ""
        source = block.text("SourcePath").replace("${NOMAD_TASK_DIR}", "local")
        if payload and posixpath.normpath(source) == posixpath.normpath(f"local/{payload}"):
            yield block.finding(f"the dispatch payload runs as a template, {_RISK}")
        elif sent.intersection(map(_folded, _META.findall(source))):
            yield block.finding(f"a dispatched value chooses the source, {_RISK}")


def _folded(key: str) -> str:
    return re.sub(r"\W", "_", key).upper()
