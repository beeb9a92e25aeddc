"""Read what a pgBackRest repository holds. All functions raise MemberError."""

from __future__ import annotations

import functools
import itertools
import json
import re
import subprocess
import tempfile
from datetime import datetime
from typing import NamedTuple

from . import archive
from .local import Json, MemberError, run

_UNREADABLE = 99
_SEARCHED_SEGMENTS = 16
_COMMIT = re.compile(r"desc: COMMIT ([\d-]+ [\d:]+)")


class Contents(NamedTuple):
    """backups: from `pgbackrest info`, oldest first. lineage: of the newest timeline with a history file."""

    backups: list[Json]
    segments: set[str]
    lineage: archive.Lineage

    def chains(self) -> list[archive.Chain]:
        """Return the usable backups."""
        return archive.chains(*self)


def pgbackrest(stanza: str, *arguments: str) -> str:
    """Return a command's output, which includes its warnings."""
    return run("pgbackrest", f"--stanza={stanza}", *arguments)


def list_backups(stanza: str) -> list[Json]:
    """Return the backups, oldest first."""
    for info in json.loads(pgbackrest(stanza, "--output=json", "info")):
        # The command succeeds even if it cannot reach the repository.
        if info["status"]["code"] == _UNREADABLE:
            reason = info["repo"][0]["status"]["message"].partition("***")[0]
            raise MemberError(f"cannot read the backups: {' '.join(reason.split())[:500]}")
        return list(info["backup"])
    return []


def read(stanza: str) -> Contents:
    """List the backups and the WAL."""
    backups, directory = list_backups(stanza), f"archive/{stanza}"
    listing = run("pgbackrest", "--recurse", "repo-ls", directory)
    segments = set(re.findall(r"/([0-9A-F]{24})-[0-9a-f]{40}(?:\.\w+)?$", listing, re.MULTILINE))
    lineage = {}
    if histories := re.findall(r"^(\S+/([0-9A-F]{8})\.history)$", listing, re.MULTILINE):
        path, timeline = max(histories)
        text = run("pgbackrest", "repo-get", f"{directory}/{path}")
        lineage = archive.parse_history(int(timeline, 16), text)
    return Contents(backups, segments, lineage)


def periods(stanza: str, chains: list[archive.Chain]) -> list[Json]:
    """Return the periods that can be restored. An open one grows as WAL is archived."""
    rows = []
    for _, group in itertools.groupby(chains, lambda chain: chain.last_name):
        first = next(group)
        oldest = archive.segment_number(first.backup["archive"]["start"])
        numbers = range(first.last, oldest - 1, -1)[:_SEARCHED_SEGMENTS]
        times = (_last_commit_s(stanza, archive.segment_name(first.lineage, n)) for n in numbers)
        end_s = next(filter(None, times), 0)
        if end_s >= first.start_s or not first.missing:
            end_s = max(end_s, first.start_s)
            rows.append({"start_s": first.start_s, "end_s": end_s, "is_open": not first.missing})
    return rows


@functools.lru_cache(maxsize=1024)
def _last_commit_s(stanza: str, segment: str) -> int:
    """A file's own time says only when it was uploaded, which can be hours later."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        try:
            pgbackrest(stanza, "archive-get", segment, f"{directory}/{segment}")
        except MemberError as error:
            raise MemberError(f"cannot read the archived WAL segment {segment}: {error}") from None
        command = ["env", "TZ=UTC", "pg_waldump", "--rmgr=Transaction", f"{directory}/{segment}"]
        # It fails at a record that continues in the next segment.
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, errors="replace"
        ) as dump:
            matches = filter(None, map(_COMMIT.search, dump.stdout or ()))
            newest = max((match[1] for match in matches), default="")
    return int(datetime.fromisoformat(f"{newest}Z").timestamp()) if newest else 0
