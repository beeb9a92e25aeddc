"""Word count input and node failures for the MapReduce and Spark tests."""

import random
from collections import Counter
from pathlib import Path

from nomadpy.demo.leftovers import end_processes_of
from tests.support.real_cluster import RealCluster

LOOPBACK = 'client {\n  network_interface = "lo"\n}\n'


def write_text(path: Path, lines: int) -> Counter[str]:
    """Write lines of ten words, and return the expected counts."""
    rng = random.Random(lines)
    words = [f"{stem}{number}" for stem in ("word", "Wörter", "語") for number in range(300)]
    path.write_text("".join(" ".join(rng.choices(words, k=10)) + "\n" for _ in range(lines)))
    return Counter(path.read_text().split())


def counts_in(text: str) -> Counter[str]:
    """Parse tab-separated words and counts. Words must be unique."""
    rows = [line.split("\t") for line in text.splitlines()]
    assert len(rows) == len(dict(rows))
    return Counter({word: int(count) for word, count in rows})


def kill_node(cluster: RealCluster, name: str) -> None:
    """Kill an agent and its tasks, as the loss of the machine would."""
    cluster.daemon(name).kill()
    end_processes_of(cluster.daemon(name).folder)
