"""Play sequences in as few clusters as possible, and store Nomad's histories."""

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

import msgspec

from nomadpy.simulator.sequences.experience import History
from nomadpy.simulator.sequences.steps import Sequence, generate, parse
from tests.compare.programs import VERSION, find_nomad
from tests.compare.sequences.cluster import play_on

RECORDED_SEEDS = range(1, 101)
RECORDING = Path(__file__).with_name("nomad.jsonl")
CACHE = Path(sys.prefix) / f"nomad-{VERSION}-sequences.jsonl"
"""For all other sequences."""
MAX_JOBS_PER_CLUSTER = 40

Play = Callable[[list[Sequence]], list[History]]
Histories = dict[Sequence, History]


def play_all(
    name: str, play: Play, sequences: Iterable[Sequence]
) -> Iterator[tuple[Sequence, History]]:
    by_cluster = {}
    for sequence in dict.fromkeys(sequences):
        by_cluster.setdefault(sequence.cluster_steps, []).append(sequence)
    for cluster_steps, compatible in by_cluster.items():
        for start in range(0, len(compatible), MAX_JOBS_PER_CLUSTER):
            batch = compatible[start : start + MAX_JOBS_PER_CLUSTER]
            print(f"Playing {len(batch)} on {name}", *cluster_steps, sep=", ", file=sys.stderr)
            yield from zip(batch, play(batch), strict=True)


def load(path: Path = RECORDING) -> Histories:
    lines = path.read_bytes() if path.exists() else b""
    rows = msgspec.json.Decoder(tuple[str, History]).decode_lines(lines)
    return {parse(text): history for text, history in rows}


def on_nomad(
    sequences: list[Sequence], *, refresh: bool = False, recorded: bool = False
) -> Histories:
    """Return Nomad's histories. It plays only the sequences that it has not played before, or all with `refresh`."""
    stored = load(CACHE) | load()
    if missing := [sequence for sequence in sequences if refresh or sequence not in stored]:
        if recorded:
            raise FileNotFoundError(f"'{missing[0]}' has no recording: run without --recorded")
        for sequence, history in play_all("Nomad", partial(play_on, [find_nomad()]), missing):
            stored[sequence] = history
            _save(load(CACHE) | load() | {sequence: history})
    return {sequence: stored[sequence] for sequence in sequences}


def _save(stored: Histories) -> None:
    for path, sequences in ((RECORDING, map(generate, RECORDED_SEEDS)), (CACHE, stored)):
        rows = [(str(sequence), stored[sequence]) for sequence in sequences if sequence in stored]
        path.write_bytes(msgspec.json.Encoder().encode_lines(rows))
