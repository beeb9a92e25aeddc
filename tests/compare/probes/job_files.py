"""How job files are parsed, which defaults they get, and which values are accepted. No job runs."""

import json
import re

from tests.compare.cases import cases, multiline
from tests.compare.job_reading import parse, stored
from tests.compare.registry import probe

REJECTED = "rejected"
_JOB = """{top}
job "j" {{
{job}
group "g" {{
{group}
task "t" {{
driver = "raw_exec"
config {{ command = "/bin/true" }}
{task}
}}
}}
}}
"""
_ARGUMENTS = re.compile(r"<<(.*)>>")
_BOUNDARIES = {
    r"\d+": ("-1", "0"),
    r'"\d+[smh]"': ('"-1s"', '"0s"'),
    r'".*"': ('""', '"bogus"'),
    r"\[.*\]": ("[]", '[""]'),
}
_OWN_TASK = re.compile(r' task\.Services\S*TaskName="t"')
"""A listed difference that `blocks` observes. In `values` it would mask every case with a task's service."""
_VARYING = re.compile(r".*(Create|Modify)Index|SubmitTime|Status|Stop|(.*Scaling\.)?ID")


def job_file(case):
    parts = {"top": "", "job": "", "group": "", "task": ""}
    for scope, text in re.findall(r"@(top|job|group|task) (.*?)(?= @(?:job|group|task) |$)", case):
        parts[scope] += multiline(text)
    return _JOB.format(**parts)


def fields(value, path=""):
    """Return what is set in a job, by path. Null and zero values count as not set."""
    if isinstance(value, dict | list):
        items = value.items() if isinstance(value, dict) else enumerate(value)
        return {k: v for key, item in items for k, v in fields(item, f"{path}.{key}").items()}
    path = path[1:].replace("TaskGroups.0.Tasks.0", "task").replace("TaskGroups.0", "group")
    return {path: value} if value and not _VARYING.fullmatch(path) else {}


def stages(agent, case, wanted):
    """Return the fields of the job at each of the wanted stages, or REJECTED."""
    text = job_file(case)
    job = parse(agent, text)
    if job is None:
        return dict.fromkeys(wanted, REJECTED)
    steps = {
        "parsed": lambda: job,
        "canonical": lambda: parse(agent, text, canonicalize=True),
        "stored": lambda: stored(agent, job),
    }
    return {stage: fields(result) if (result := steps[stage]()) else REJECTED for stage in wanted}


def changes(job, reference):
    """Describe a job by how it differs from another, which keeps the recordings short."""
    if isinstance(job, str):
        return job
    reference = {} if isinstance(reference, str) else reference
    changed = sorted(key for key in job | reference if job.get(key) != reference.get(key))
    return " ".join(f"{key}={json.dumps(job.get(key))}" for key in changed)


def variants(arguments):
    """Yield names and argument lists: without each argument, and with the boundary values of its type."""
    for at, argument in enumerate(arguments):
        name, _, value = argument.partition(" = ")
        others = arguments[:at] + arguments[at + 1 :]
        yield f"{name}/omitted", others
        kind = next((kind for kind in _BOUNDARIES if re.fullmatch(kind, value)), None)
        for boundary in _BOUNDARIES.get(kind, ()):
            yield f"{name}/{boundary}", [*others, f"{name} = {boundary}"]


def block(agent, case, minimal):
    """Observe a block: complete and empty at every stage of `minimal`, and each variant at the last one."""

    def with_arguments(arguments, wanted):
        return stages(agent, _ARGUMENTS.sub(lambda _: "; ".join(arguments), case), wanted)

    arguments = _ARGUMENTS.search(case)[1].split("; ")
    full, empty = with_arguments(arguments, minimal), with_arguments([], minimal)
    seen = {
        name: {stage: changes(job[stage], minimal[stage]) for stage in minimal}
        for name, job in (("full", full), ("empty", empty))
    }
    last = list(minimal)[-1]
    for name, variant in variants(arguments):
        if last == "stored" or name.endswith("/omitted"):
            seen[name] = changes(with_arguments(variant, [last])[last], full[last])
    return seen


@probe
def blocks(agent):
    minimal = stages(agent, "", ["parsed", "canonical", "stored"])
    seen = {name: block(agent, case, minimal) for name, case in cases("job_blocks.txt").items()}
    return {"minimal": minimal, **seen}


@probe
def parsed_blocks(agent):
    minimal = stages(agent, "", ["parsed", "canonical"])
    return {
        name: block(agent, case, minimal) for name, case in cases("job_parsed_blocks.txt").items()
    }


@probe
def values(agent):
    minimal = stages(agent, "", ["stored"])["stored"]
    return {
        name: _OWN_TASK.sub("", changes(stages(agent, case, ["stored"])["stored"], minimal))
        for name, case in cases("job_values.txt").items()
    }


@probe
def encodings(agent):
    text = job_file("@job meta { a = <<EOT; one; two; EOT }")
    files = {"byte-order mark": f"\ufeff{text}", "CRLF": text.replace("\n", "\r\n")}
    return {name: (parse(agent, content) or {}).get("Meta") for name, content in files.items()}


@probe
def canonical_job_registers(agent):
    text = job_file('@group service { name = "canonical" }')
    return {"registered": stored(agent, parse(agent, text, canonicalize=True)) is not None}


@probe
def zero_values_from_go_clients(agent):
    job = parse(agent, job_file('@task csi_plugin { id = "p"; type = "controller" }'))
    return fields(stored(agent, job)["TaskGroups"][0]["Tasks"][0]["CSIPluginConfig"])
