"""Reword the servers' explanations for someone who deploys a Compose file. Pure."""

import re

# Each pattern needs its context, because an explanation can quote an application's own words.
_TERMS = (
    (r'^Task "([^"]+)" of allocation "(\w{8})"', r'Instance "\2" of \1'),
    (r'^Allocation(?= "\w{8}")', "Instance"),
    (r'\ballocation(?= "?[0-9a-f]{8}\b| was marked\b)', "instance"),
    (r"\ballocations(?= are\b)", "instances"),
    (r"\b(\d+|unhealthy|all) allocation(s?)\b", r"\1 instance\2"),
    (r"\bcanaries(?= healthy\b)", "new instances"),
    (r"\bpromoting canaries\b", "switching to the new instances"),
    (r"\bdue to canary errors\b", "due to the new instances' errors"),
    (r'^(\s*)Task Group(?= ")', r"\1Service"),
    (r'\bnode(?= "| fits\b)', "host"),
    (r"\b(\d+) node(s?)\b", r"\1 host\2"),
)


def in_compose_terms(text: str) -> str:
    """Speak of instances and hosts, instead of allocations, canaries and nodes. A task's quoted output is kept."""
    return "\n".join(map(_reworded, text.split("\n")))


def _reworded(line: str) -> str:
    if line.lstrip().startswith("|"):
        return line
    for pattern, replacement in _TERMS:
        line = re.sub(pattern, replacement, line)
    return line
