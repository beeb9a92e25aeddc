"""Random histories of locks with a TTL."""

import random
from collections.abc import Iterator

from nomadpy.faults.checkers.lock import check_lock
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from tests.support.faults.random_histories import Entry, Subject, pick

TTL_MS, DELAY_MS = 10_000, 1_000
REFUSED = "409 there is another"


class _Leader:
    """The lock's holder and expiry. Every change gets a new version."""

    def __init__(self, source: random.Random) -> None:
        self.source = source
        self.version = 1
        self.holder = ""
        self.until = 0

    def expire_lease(self, now: int) -> None:
        """End an expired lease, possibly a little late."""
        if self.holder and now >= self.until:
            self.version += 1
            if self.holder == "delay":
                self.holder = ""
            else:
                self.holder, self.until = "delay", self.until + DELAY_MS
                self.expire_lease(now)

    def change(self) -> int:
        self.version += self.source.randint(1, 4)
        return self.version

    def lease(self, now: int) -> None:
        self.until = now + TTL_MS + self.source.randint(0, 300)


def locks(source: random.Random) -> list[Entry]:
    """Clients acquire one lock, then write, renew, release or abandon it. Other clients are rejected."""
    leader = _Leader(source)
    now, number = 100, 0
    # The client that believes it holds the lock, and when its last request finished.
    held_id, free_at, loses_state = "", 0, False
    entries: list[Entry] = []
    for _ in range(source.randint(10, 40)):
        now += source.choice((5, 40, 300, 2_500))
        leader.expire_lease(now)
        start, end = now - source.randint(0, 20), now + source.randint(0, 20)
        if held_id and start > free_at and source.random() < 0.7:
            f = source.choice(("write", "write", "renew", "release"))
            if loses_state:
                f = "write"
            entry = Entry(f, start, end, value={"lock": held_id})
            if leader.holder != held_id:
                entry.outcome, entry.error, held_id = "fail", REFUSED, ""
            else:
                _serve(entry, leader, now)
                if entry.f == "release":
                    held_id = ""
            free_at = end
            entries.append(entry)
            continue
        number += 1
        entry = Entry("acquire", start, end)
        if leader.holder:
            entry.outcome, entry.error = "fail", REFUSED
        else:
            leader.holder = f"lock-{number}"
            leader.lease(now)
            entry.version, entry.got = leader.change(), {"lock": leader.holder}
            if source.random() < 0.1:
                entry.outcome, entry.version, entry.got = "info", None, None
            else:
                held_id, free_at, loses_state = leader.holder, end, source.random() < 0.2
        entries.append(entry)
    return entries


def _serve(entry: Entry, leader: _Leader, now: int) -> None:
    if entry.f == "renew":
        leader.lease(now)
        entry.version = leader.version
    else:
        entry.version = leader.change()
    if entry.f == "release":
        leader.holder = ""
    entry.got = entry.value
    if leader.source.random() < 0.1:
        entry.outcome, entry.version, entry.got = "info", None, None


def _leases(entries: list[Entry]) -> Iterator[tuple[Entry, str, int]]:
    """Yield (acquisition, lock ID, time until which the lock is definitely held)."""
    for entry in entries:
        if entry.f != "acquire" or entry.outcome != "ok":
            continue
        lock_entries = [e for e in entries if e.value and e.value.get("lock") == entry.got["lock"]]
        confirmed = [entry, *(e for e in lock_entries if e.f == "renew" and e.outcome == "ok")]
        until = max(e.start for e in confirmed) + TTL_MS
        ends = [e.start for e in lock_entries if e.f == "release" and e.outcome != "fail"]
        yield entry, entry.got["lock"], min([until, *ends]) - 60


def _second_holder(source: random.Random, entries: list[Entry]) -> str:
    """Grant a held lock to another client. The two requests may overlap."""
    choices = [
        (acquisition, until)
        for acquisition, _, until in _leases(entries)
        if until > acquisition.end + 5
    ]
    if not choices:
        return ""
    first, until = source.choice(choices)
    end = source.randint(first.end + 1, until - 1)
    start = source.randint(first.start, end)
    entries.append(Entry("acquire", start, end, version=first.version + 1, got={"lock": "second"}))
    return f"a second holder from {start} to {end}, the first from {first.start}"


def _rejected_holder(source: random.Random, entries: list[Entry]) -> str:
    choices = [
        entry
        for first, lock, until in _leases(entries)
        for entry in entries
        if entry.f in ("write", "renew")
        and entry.value["lock"] == lock
        and entry.outcome == "ok"
        and entry.start > first.end
        and entry.end < until
        # The request's own confirmation no longer counts.
        and entry.end < first.start + TTL_MS - 60
    ]
    if not choices:
        return ""
    entry = source.choice(choices)
    entry.outcome, entry.error, entry.version, entry.got = "fail", REFUSED, None, entry.value
    return f"the holder's {entry.f} at {entry.start} is refused"


def _old_token(source: random.Random, entries: list[Entry]) -> str:
    """Accept a request with the id of a former holder."""
    holders = list(_leases(entries))
    choices = [
        (a, b) for a in holders for b in holders if (a[0].version or 0) < (b[0].version or 0)
    ]
    if not choices:
        return ""
    (_, lock, _), (later, _, _) = source.choice(choices)
    start = later.end + source.randint(1, 3_000)
    f = source.choice(("write", "renew"))
    version = (later.version or 0) + 500 if f == "write" else later.version
    entries.append(
        Entry(f, start, start + 5, value={"lock": lock}, got={"lock": lock}, version=version)
    )
    return f"a {f} at {start} succeeds under {lock}"


def _after_release(source: random.Random, entries: list[Entry]) -> str:
    release = pick(source, entries, lambda e: e.f == "release" and e.outcome == "ok")
    if release is None:
        return ""
    start = release.end + source.randint(1, 3_000)
    entries.append(
        Entry(
            "renew",
            start,
            start + 5,
            value=release.value,
            got=release.value,
            version=release.version,
        )
    )
    return f"a renewal at {start} succeeds after the release at {release.start}"


def _token_regresses(source: random.Random, entries: list[Entry]) -> str:
    known = [e for e in entries if e.f in ("acquire", "write") and e.outcome == "ok"]
    choices = [(a, b) for a in known for b in known if a.end < b.start]
    if not choices:
        return ""
    first, other = source.choice(choices)
    first.version, other.version = other.version, first.version
    return f"the versions at {first.start} and {other.start} are exchanged"


def _never_free(source: random.Random, entries: list[Entry]) -> str:
    start = max(e.end for e in entries) + 15_000 + TTL_MS + DELAY_MS + source.randint(3_100, 9_000)
    entries.append(Entry("acquire", start, start + 5, outcome="fail", error=REFUSED))
    return f"refused at {start}, when all is over"


def _check(history: History) -> Result:
    return check_lock(history, ttl_s=TTL_MS / 1e3, delay_s=DELAY_MS / 1e3)


LOCKS = {
    "lock": Subject(
        _check,
        locks,
        (
            _second_holder,
            _rejected_holder,
            _old_token,
            _after_release,
            _token_regresses,
            _never_free,
        ),
    )
}
