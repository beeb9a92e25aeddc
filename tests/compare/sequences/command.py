"""`./run compare --sequences`: play sequences on both programs, and shrink those that go wrong."""

import argparse
import logging
import re
from collections import Counter
from functools import partial

from nomadpy.simulator.sequences.simulated import simulate
from nomadpy.simulator.sequences.steps import Sequence, generate, parse
from tests.compare.programs import NOMADPY
from tests.compare.sequences.cluster import play_on
from tests.compare.sequences.histories import on_nomad, play_all
from tests.compare.sequences.verdicts import Verdict, describe, judge, shrink


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("sequences of operations on three nodes")
    group.add_argument(
        "--sequences",
        nargs="+",
        type=_sequences,
        metavar="SEEDS",
        help="compare these instead: a seed, a range such as 1-100, or 'service: update& move'",
    )
    group.add_argument("--simulated", action="store_true", help="run nomadpy in the simulator")
    group.add_argument("--no-shrink", action="store_true", help="only report the problems")


def _sequences(text: str) -> dict[Sequence, str]:
    """Return the sequences with their labels."""
    try:
        if not (seeds := re.fullmatch(r"(\d+)(?:-(\d+))?", text)):
            return {parse(text): "Sequence"}
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not (chosen := range(int(seeds[1]), int(seeds[2] or seeds[1]) + 1)):
        raise argparse.ArgumentTypeError(f"{text} is an empty range")
    return {generate(seed): f"Seed {seed}" for seed in chosen}


def run(options: argparse.Namespace) -> bool:
    """Return whether every property holds and every difference is deliberate."""
    labels = {sequence: label for part in options.sequences for sequence, label in part.items()}
    if options.record:
        on_nomad(list(labels), refresh=True)
        return True
    logging.getLogger("nomadpy").setLevel(logging.ERROR)
    play = simulate if options.simulated else partial(play_on, NOMADPY)
    theirs, ours = {}, {}

    def check(sequences: list[Sequence]) -> list[Verdict]:
        theirs.update(on_nomad(sequences, recorded=options.recorded))
        ours.update(play_all("nomadpy", play, [s for s in sequences if s not in ours]))
        return [judge(sequence, theirs[sequence], ours[sequence]) for sequence in sequences]

    def show(label: str, sequence: Sequence, verdict: Verdict) -> None:
        print(label, describe(sequence, theirs[sequence], ours[sequence], verdict), flush=True)

    verdicts = check(list(labels))
    for (sequence, label), verdict in zip(labels.items(), verdicts, strict=True):
        if verdict.problem or options.all:
            show(label, sequence, verdict)
        if verdict.problem and not (options.no_shrink or options.recorded):
            show(f"{label} shrinks to", *shrink(sequence, verdict, check))
    for subject, count in Counter(s for v in verdicts for s in set(v.deliberate)).most_common():
        print(f"{count:4} deliberate: {subject}")
    problems = sum(bool(verdict.problem) for verdict in verdicts)
    print(
        f"{len(verdicts)} sequences: {sum(not (v.problem or v.deliberate) for v in verdicts)} identical, "
        f"{problems} with problems; compared {sum(verdict.compared for verdict in verdicts)} "
        f"of {sum(len(sequence.played_steps) for sequence in labels)} steps"
    )
    return not problems
