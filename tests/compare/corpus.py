"""`./run compare --corpus DIR`: check other people's job files against Nomad, without running them as they are."""

import contextlib
import io
import itertools
import json
import re
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nomadpy.cli.main import main as nomadpy_main
from tests.compare import corpus_probe, differences, sandbox
from tests.compare.corpus_blockers import blockers
from tests.compare.programs import NOMADPY, find_nomad
from tests.compare.registry import flattened

MAX_BYTES = 4 << 20
BUDGET_S = 3600
_NOT_PROBED = "undecided, because time ran out before the probe"
_JOB = re.compile(rb'^(?:\xef\xbb\xbf)?[ \t]*job[ \t]+"?[^\s"{]+"?[ \t]*\{', re.MULTILINE)
_FAILURES = ("blocked and silent", "no blocker but rejected", "with probe differences")


def job_files(directory: Path) -> dict[str, str]:
    """Absolute paths by relative path. Symbolic links and documents are skipped."""
    return {
        str(path.relative_to(directory)): str(path.resolve())
        for path in sorted(directory.rglob("*"))
        if path.is_file()
        and not path.is_symlink()
        and path.suffix not in (".md", ".mdx")
        and path.stat().st_size <= MAX_BYTES
        and _JOB.search(path.read_bytes())
    }


def compare(
    directory: Path, results: Path | None, *, show_all: bool, probe_all: bool, budget_s: float
) -> bool:
    """Print the problems and the counts; returns whether there are no problems.

    probe_all: also probe files that are known to be blocked. budget_s: after this time, no more probes start.
    """
    files = job_files(directory)
    if not files:
        raise FileNotFoundError(f"there are no job files below {directory}")
    nomad = [find_nomad()]
    parsed = _stage(results, "parse", {"program": nomad}, "files", files)
    accepted = {name: parsed[name] for name in files if "job" in parsed[name]}
    # In the order of their hashes, so that a run that is cut short has a fair sample.
    probes = {
        name: corpus_probe.probe_of(accepted[name]["job"], corpus_probe.job_id(name))
        for name in sorted(accepted, key=corpus_probe.job_id)
        if probe_all or not blockers(accepted[name]["job"], [])
    }
    sides = {
        "nomad": (nomad, {name: _comparable(probe) for name, probe in probes.items()}),
        "nomadpy": (NOMADPY, probes),
    }
    with ThreadPoolExecutor() as pool:
        running = [
            pool.submit(
                _stage, results, name, {"program": program, "budget_s": budget_s}, "probes", jobs
            )
            for name, (program, jobs) in sides.items()
        ]
    theirs, ours = (future.result() for future in running)
    probed = theirs.keys() & ours.keys() & probes.keys()
    counts = Counter(
        {"files": len(files), "accepted by Nomad": len(accepted), "probed": len(probed)}
    )
    counts.update(dict.fromkeys(("no blocker", "blocked and named", *_FAILURES), 0))
    for name, entry in accepted.items():
        seen = (theirs[name], ours[name]) if name in probed else ({}, {})
        for verdict, detail in compare_file(
            entry["job"], *seen, *validate(files[name], entry["variables"])
        ).items():
            counts[verdict] += 1
            if verdict in _FAILURES or show_all:
                print(f"{name}: {verdict}\n{detail}".rstrip())
    for label, count in counts.items():
        print(f"{count:6} {label}")
    return not any(counts[label] for label in (*_FAILURES, _NOT_PROBED))


def _stage(results: Path | None, name: str, request: dict, kind: str, inputs: dict) -> dict:
    """Run the inputs that have no stored result in a sandbox, and return all results."""
    stored = results / f"{name}.json" if results else None
    known = json.loads(stored.read_text()) if stored and stored.exists() else {}
    missing = {key: value for key, value in inputs.items() if key not in known}
    if missing and request.get("budget_s") != 0:
        print(f"Stage {name}: {len(missing)} {kind}", file=sys.stderr)
        timeout_s = request.get("budget_s", BUDGET_S) + sandbox.TIMEOUT_S
        known |= sandbox.run_module(
            "tests.compare.corpus_agent", request | {kind: missing}, timeout_s
        )
        if stored:
            stored.parent.mkdir(parents=True, exist_ok=True)
            stored.write_text(json.dumps(known, indent=1))
    return known


def _comparable(probe: dict) -> dict:
    groups = [
        group
        for group in probe["TaskGroups"]
        if not group["Name"].startswith(corpus_probe.UNCOMPARED)
    ]
    return probe | {"TaskGroups": groups}


def validate(path: str, variables: str) -> tuple[bool, str]:
    """Whether `job validate` accepts a file, and what it prints. It has no agent, so it knows the least it ever does."""
    output = io.StringIO()
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.redirect_stderr(output),
        contextlib.redirect_stdout(output),
    ):
        flags = [f"-address=unix://{directory}/none"]
        if variables:
            Path(directory, "vars.hcl").write_text(variables)
            flags.append(f"-var-file={directory}/vars.hcl")
        status = nomadpy_main(["job", "validate", *flags, path])
    return status == 0, output.getvalue()


def compare_file(
    job: dict, theirs: dict, ours: dict, is_valid: bool, output: str
) -> dict[str, str]:
    """The verdicts on one file, with their details. theirs, ours: the probe's results by group."""
    unrunnable = {group: seen["failure"] for group, seen in theirs.items() if "failure" in seen}
    # A failure that also occurs on Nomad comes from the file or the generated inputs, not from a missing feature.
    failures = [
        seen["failure"]
        for group, seen in ours.items()
        if "failure" in seen and not (unrunnable and (not group or {group, ""} & unrunnable.keys()))
    ]
    job_blockers = blockers(job, failures)
    unnamed = sorted(
        f"    {feature}: {pattern}"
        for feature, pattern in job_blockers
        if not re.search(pattern, output)
    )
    if unnamed:
        verdicts = {"blocked and silent": "\n".join(unnamed)}
    elif job_blockers:
        verdicts = {
            "blocked and named": "    "
            + ", ".join(sorted({blocker[0] for blocker in job_blockers}))
        }
    elif not is_valid and "config: unknown key" in output:
        # Nomad validates a driver's options only when the task starts.
        verdicts = {"rejected with a driver option named": output}
    elif not is_valid and not unrunnable:
        verdicts = {"no blocker but rejected": output}
    elif not ours:
        verdicts = {_NOT_PROBED: ""}
    elif unrunnable:
        verdicts = {"undecided, because the probe fails on Nomad too": ""}
    else:
        verdicts = {"no blocker": ""}
    if unrunnable:
        verdicts["with a probe that fails on Nomad"] = "\n".join(
            f"    {reason}" for reason in unrunnable.values()
        )
    different = [
        str(difference)
        for group, seen in theirs.items()
        if "failure" not in seen and "failure" not in ours.get(group, {"failure": ""})
        for difference in differences.between(group, flattened(seen), flattened(ours[group]))
        if not _is_deliberate(difference)
    ]
    if different:
        verdicts["with probe differences"] = "\n".join(different)
    return verdicts


def _is_deliberate(difference: differences.Difference) -> bool:
    """Additional variables, NOMAD_CPU_CORES, and the node's address for a service that has none on Nomad."""
    if difference.key.endswith("/services"):
        rows = itertools.zip_longest(difference.nomad, difference.nomadpy, fillvalue=[None] * 4)
        return all(theirs in (ours, [*ours[:2], "", ours[3]]) for theirs, ours in rows)
    variable = difference.key.partition("/env/")[2]
    is_extra = variable.startswith("NOMAD_") and difference.nomad == differences.ABSENT
    return is_extra or variable == "NOMAD_CPU_CORES"
