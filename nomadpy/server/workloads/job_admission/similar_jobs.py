"""Reuse admission work between jobs that differ only in their ID and name.

Checks and lookups that depend on the cluster's state or on the caller still run for every job.
"""

import operator
from collections.abc import Callable, Sequence
from typing import cast

import msgspec

from nomadpy.jobspec.findings.blocks import Fields
from nomadpy.jobspec.findings.cluster import BlockCheck, Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.models.jobs.job import Job

MAX_SHAPES = 64
MAX_JOB_BYTES = 16 << 10
_NAMES = ("ID", "Name")

_Lookups = list[tuple[Callable[[Cluster], object], object]]
"""Calls to a Cluster, with their results."""


class JobShape:
    """What is known about the jobs that share everything but their names."""

    def __init__(self) -> None:
        self._valid: Job | None = None
        self._ignores_names = False
        self._clean_with: _Lookups | None = None

    def renamed(self, raw: Fields) -> Job | None:
        """Return the canonical form of a new job, whose groups are known to be valid, or None if it must be computed."""
        if self._valid is None or not self._ignores_names:
            return None
        return msgspec.structs.replace(self._valid, id=raw["ID"], name=raw.get("Name", raw["ID"]))

    def learn(self, job: Job) -> None:
        """Record the canonical form of a new, valid job.

        Service names and scaling policies can contain the job's names, so the form is reused only after two jobs agree.
        """
        earlier, self._valid = self._valid, job
        if earlier is not None and earlier.id != job.id and earlier.name != job.name:
            self._ignores_names = job == msgspec.structs.replace(earlier, id=job.id, name=job.name)

    def findings(self, raw: Fields, cluster: Cluster, checks: Sequence[BlockCheck]) -> list[str]:
        """Like `report.findings`. If an earlier job had none and its lookups return the same, only the names are checked."""
        lookups = self._clean_with
        if (
            lookups is not None
            and all(call(cluster) == result for call, result in lookups)
            and not findings({name: raw.get(name) for name in _NAMES}, cluster, checks)
        ):
            return []
        recorder = _Recorder(cluster)
        messages = findings(raw, cast(Cluster, recorder), checks)
        self._clean_with = None if messages else recorder.lookups
        return messages


class SimilarJobs:
    """The most recently registered shapes."""

    def __init__(self) -> None:
        self._shapes: dict[bytes, JobShape] = {}

    def shape_of(self, raw: Fields, namespace: str) -> JobShape | None:
        """Return the shape of a submitted job, or None if it is too large or malformed. namespace: the request's."""
        names = [name for name in _NAMES if name in raw]
        if not all(raw[name] and isinstance(raw[name], str) for name in names):
            return None
        try:
            key = msgspec.msgpack.encode((namespace, {**raw, **dict.fromkeys(names)}))
        except OverflowError, UnicodeEncodeError, RecursionError:
            return None
        if len(key) > MAX_JOB_BYTES:
            return None
        shape = self._shapes[key] = self._shapes.pop(key, JobShape())
        if len(self._shapes) > MAX_SHAPES:
            del self._shapes[next(iter(self._shapes))]
        return shape


class _Recorder:
    """Stands in for a Cluster, and records every call."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.lookups: _Lookups = []

    def __getattr__(self, name: str) -> Callable[..., object]:
        def look_up(*args: object, **keywords: object) -> object:
            call = operator.methodcaller(name, *args, **keywords)
            result = call(self._cluster)
            self.lookups.append((call, result))
            return result

        return look_up
