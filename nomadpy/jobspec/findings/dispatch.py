"""Find the templates whose text comes from whoever dispatches the job."""

from collections.abc import Iterator, Sequence

from nomadpy.jobspec.caller_templates import caller_control
from nomadpy.jobspec.findings.blocks import Block

_RISK = "so a caller can read its secrets, and needs submit-job by default; use `data`, and read the input with `file` or `env`"


def in_templates(blocks: Sequence[Block]) -> Iterator[str]:
    """Yield a finding for each. blocks: those of a job, parents first."""
    rules = blocks[0].fields.get("ParameterizedJob")
    if rules is None:
        return
    keys = [*(rules.get("MetaRequired") or ()), *(rules.get("MetaOptional") or ())]
    payload = ""
    for block in blocks:
        if block.kind == "task":
            payload = (block.fields.get("DispatchPayload") or {}).get("File") or ""
        source = block.text("SourcePath")
        if source and (reason := caller_control(source, payload, map(str, keys))):
            yield block.finding(f"{reason}, {_RISK}")
