"""Corrupt a stopped node's files with bit flips, zeros or truncation.

A server must either recover from its intact data, or exit with instructions. The kit then follows them: it empties
the Raft directory and rejoins the server.
"""

from collections.abc import Callable
from pathlib import Path

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Nemesis, Note, NothingToStrikeError, Target, targets
from jepsen_style.nemesis.voters import JOIN_S, Voters, raft_folder
from nomadpy.demo.client import until
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.runtime.entropy import Entropy

RECOVERY_ADVICE = "let it join again", "let this server join again"
PAGE = 4096

Damage = Callable[[Path, Entropy], str]
"""Corrupts a non-empty file and returns a description."""


def flip(file: Path, source: Entropy) -> str:
    """A single flipped bit."""
    data = bytearray(file.read_bytes())
    place = _pick_offset(len(data), source)
    bit = source.choice(range(8))
    data[place] ^= 1 << bit
    file.write_bytes(data)
    return f"bit {bit} of byte {place} of {len(data)} flipped in {file.name}"


def truncate(file: Path, source: Entropy) -> str:
    """A truncated file."""
    size = file.stat().st_size
    left = _pick_offset(size, source)
    with file.open("r+b") as opened:
        opened.truncate(left)
    return f"{file.name} truncated from {size} to {left} bytes"


def zero(file: Path, source: Entropy) -> str:
    """Up to one page of zeros."""
    data = bytearray(file.read_bytes())
    place = _pick_offset(len(data), source)
    end = min(len(data), place + PAGE)
    data[place:end] = bytes(end - place)
    file.write_bytes(data)
    return f"{end - place} bytes from byte {place} of {len(data)} zeroed in {file.name}"


def _pick_offset(size: int, source: Entropy) -> int:
    return min(size - 1, int(source.uniform(0, size)))


DAMAGES: dict[str, Damage] = {"flip": flip, "truncate": truncate, "zero": zero}


class CorruptServer(Nemesis):
    """Corrupts the files of one stopped server."""

    def __init__(
        self, cluster: OwnCluster, note: Note, files: str, damages: tuple[str, ...], target: Target
    ) -> None:
        """files: a glob pattern relative to the Raft directory."""
        super().__init__(cluster, note)
        self._files = files
        self._damages = damages
        self._target = target
        self._voters = Voters(cluster)
        self._affected = ""

    def begin(self, source: Entropy) -> str:
        self._voters.hurry()
        self._affected = targets(self.cluster, self._target, source)[0]
        name = self._affected
        self.cluster.kill(name)
        files = sorted(raft_folder(self.cluster, name).glob(self._files))
        files = [f for f in files if f.stat().st_size]
        if not files:
            self.cluster.start_node(name)
            self.note(RESTARTS, name)
            raise NothingToStrikeError(f"{name} has no {self._files} yet")
        words = DAMAGES[source.choice(self._damages)](source.choice(files), source)
        self._log_offset = len(self.cluster.hosts[name].log_text())
        self.cluster.start_node(name)
        self.note(RESTARTS, name)
        return f"{name}: {words}"

    def end(self) -> None:
        name, self._affected = self._affected, ""
        if not name:
            return
        if self.cluster.start_node(name):
            self.note(RESTARTS, name)
        if not self._serves(name):
            new_output = self.cluster.hosts[name].log_text()[self._log_offset :]
            if not any(words in new_output for words in RECOVERY_ADVICE):
                raise RuntimeError(
                    f"{name} exited without recovery instructions: {new_output[-2000:]}"
                )
            self._voters.empty(name)
            self.note("wiped as instructed", name)
            self.cluster.start_node(name)
        else:
            self.note("recovered from its own data", name)
        self._voters.await_all()

    def _serves(self, name: str) -> bool:
        """Return True if the server responds, or False if it exits."""

        def look() -> str:
            if not self.cluster.alive(name):
                return "ended"
            return "serves" if self.cluster.leader_seen_by(name) != "?" else ""

        return bool(until(look, seconds=JOIN_S, what=f"{name} to start or exit") == "serves")


class CorruptAgent(Nemesis):
    """Corrupts a stopped client node's state. It must start again, possibly as a new node."""

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        super().__init__(cluster, note)
        self._affected = False

    def begin(self, source: Entropy) -> str:
        name = source.choice(self.cluster.agent_names)
        self._affected = True
        self.cluster.kill(name)
        files = sorted((self.cluster.hosts[name].data / "client").glob("client.db*"))
        files = [f for f in files if f.stat().st_size and not f.name.endswith("-shm")]
        words = "no state to corrupt yet"
        if files:
            damage = source.choice(sorted(DAMAGES))
            words = DAMAGES[damage](source.choice(files), source)
        self.cluster.start_node(name)
        self.note(RESTARTS, name)
        return f"{name}: {words}"

    def end(self) -> None:
        if self._affected:
            self.cluster.await_agents(seconds=JOIN_S)
        self._affected = False
