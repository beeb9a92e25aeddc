"""Sample files with their expected behavior, and in-memory imports."""

import errno
import os
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.registry import convert
from nomadpy.importers.report import NOT_TAKEN, Finding
from nomadpy.importers.source import BLOCKER
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.interpolate import interpolate_value
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.jobs.job import Job

DIRECTORY = Path(__file__).parents[1] / "importers/samples"
NOW_NS = 1_767_225_600 * 10**9
"""2026-01-01T00:00:00Z."""


class Sample(NamedTuple):
    """prints: task output lines. missing: the last key of each unimported path. port: serves the first output line."""

    prints: list[str]
    missing: str = ""
    port: int = 0


SAMPLES = {
    "aurora/cron.aurora": Sample(["swept for ops"]),
    "aurora/docker.aurora": Sample(["painted blue"]),
    "aurora/profiles.aurora": Sample(["grüezi grüezi devel {{raw}}", "hi hi staging {{raw}}"]),
    "aurora/sequence.aurora": Sample(["fetch unpack build"]),
    "aurora/service.aurora": Sample(["instance 0", "instance 1"]),
    "aurora/unordered.aurora": Sample(["42 rows"]),
    "chronos/docker.json": Sample(["resized to 64×64"]),
    "chronos/graph.json": Sample(["extracted", "cleaned", "counted", "published"], "softError"),
    "chronos/listed.json": Sample(["welcome"]),
    "chronos/monthly.json": Sample(["billed ${NOMAD_DC}"]),
    "chronos/repeat.json": Sample(["Hourly report is written"], "epsilon"),
    "compose/database.yaml": Sample(["schema 7"]),
    "compose/global.yaml": Sample(["watching client-1", "watching client-2"], "constraints[2]"),
    "compose/secrets.yaml": Sample(["s3cret{{x}}${NOMAD_DC} {{ .Title }} ${NOMAD_DC} t0ken ${NOMAD_JOB_NAME} %{x} café"]),
    "compose/shop.yaml": Sample(["12 chairs", "12 chairs"], port=18080),
    "compose/workers.yaml": Sample(["bulk 1.10 NO 500 welcome", "urgent 1.10 NO 500 welcome"]),
    "ecs/connect.json": Sample(["4 percent"]),
    "ecs/daemon.yaml": Sample(["probing with 700 files"] * 2),
    "ecs/described.json": Sample(["größe-${NOMAD_DC} with t0ken"], "taskRoleArn"),
    "ecs/fargate.json": Sample(["portal is open"] * 2, port=18081),
    "ecs/ordered.json": Sample(["rendered"]),
    "kubernetes/chart.yaml": Sample(["scratch claim hidden", "sees main"]),
    "kubernetes/daemon.yaml": Sample(["collecting on client-1", "collecting on client-2"]),
    "kubernetes/job.yaml": Sample(["first second part 0"]),
    "kubernetes/policy.yaml": Sample(["hello default", "denied"]),
    "kubernetes/secrets.yaml": Sample(["db://ann:s3cret${NOMAD_DC}@db/$(DB_USER) AP8KgA=="]),
    "kubernetes/stateful.yaml": Sample(["store-0 sees store-1", "store-1 sees store-1"]),
    "kubernetes/web.yaml": Sample(["Grüße, {{ user }} ${NOMAD_DC}"]),
    "marathon/command.json": Sample(["/tools/clock ticks"] * 2),
    "marathon/docker.json": Sample(["Café {{title}} ${NOMAD_DC}"], "parameters[1]", port=10080),
    "marathon/fetch.json": Sample(["welcome at 19090"]),
    "marathon/group.json": Sample(["3 euros"]),
    "marathon/persistent.json": Sample(["kept with t0ken"]),
}  # fmt: skip


class Imported(NamedTuple):
    """The result of an import."""

    stack: Stack
    report: list[Finding]

    @property
    def missing(self) -> list[str]:
        """The paths that were not imported."""
        return [row.path for row in self.report if row.kind == NOT_TAKEN]

    @property
    def blockers(self) -> list[str]:
        """The paths with a difference that can stop the application or mix up its data."""
        return [row.path for row in self.report if row.kind == BLOCKER]

    def job(self, at: int = 0) -> Any:
        """Return a job as the servers would store it."""
        return canonicalize(decode(self.stack.jobs[at].job, Job))

    def group(self, at: int = 0) -> Any:
        """The first group of a job."""
        return self.job(at).task_groups[0]

    def env(self, at: int = 0) -> Any:
        """Return the environment of a job's first task, as a node would set it."""
        return interpolate_value(self.group(at).tasks[0].env, {"NOMAD_DC": "dc1"})


def imported(
    format_: str,
    *texts: str | bytes,
    files: dict[str, str] | None = None,
    options: dict[str, Any] | None = None,
    **environment: str,
) -> Imported:
    """Import texts as the stack `s`. They can refer to `files` and to files in the format's sample directory.

    options: additional fields of Inputs.
    """
    named = {f"file{at}": text for at, text in enumerate(texts)}
    siblings = {file.name: file.read_bytes() for file in (DIRECTORY / format_).iterdir()}

    def load(path: str) -> bytes:
        content = {**siblings, **named, **(files or {})}.get(os.path.normpath(path))
        if content is None:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return content if isinstance(content, bytes) else content.encode()

    fields = {"name": "s", "environment": environment, **(options or {})}
    return Imported(*convert(format_, Inputs(list(named), load, NOW_NS, **fields)))


def text_of(name: str) -> str:
    """A sample's file."""
    return (DIRECTORY / name).read_text("utf-8")


def sample(name: str, content: str | bytes = "") -> Imported:
    """Import a sample, or another text in its place."""
    return imported(name.partition("/")[0], content or text_of(name))
