"""`./run compare`: run the probes on Nomad, Docker Swarm and nomadpy, update the recordings, and report the differences."""

import argparse
import sys
from pathlib import Path

from tests.compare import corpus, differences
from tests.compare.programs import NOMADPY, VERSION, NomadUnavailableError, find_nomad
from tests.compare.registry import Probe, select
from tests.compare.sandbox import CRASHED, observe
from tests.compare.sequences import command as sequences
from tests.compare.swarm import command as swarm


def main() -> int:
    parser = argparse.ArgumentParser(prog="./run compare", description=__doc__)
    parser.add_argument("probes", nargs="*", help="run only probes whose names start like this")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--recorded", action="store_true", help="use the recordings instead of Nomad")
    mode.add_argument("--record", action="store_true", help="only update the recordings")
    parser.add_argument("--all", action="store_true", help="show deliberate differences too")
    mode.add_argument(
        "--corpus", type=Path, metavar="DIR", help="compare the job files below DIR instead"
    )
    parser.add_argument(
        "--results",
        type=Path,
        metavar="DIR",
        help="with --corpus: keep the results of each stage here, and reuse them",
    )
    parser.add_argument(
        "--probe-all", action="store_true", help="with --corpus: probe blocked files too"
    )
    parser.add_argument(
        "--budget",
        type=float,
        default=corpus.BUDGET_S,
        metavar="SECONDS",
        help="with --corpus: start no probes after this time",
    )
    parser.add_argument("--swarm", action="store_true", help="compare only with Docker Swarm")
    sequences.add_arguments(parser)
    options = parser.parse_args()
    if options.sequences and (options.probes or options.corpus):
        parser.error("--sequences cannot be combined with probe names or --corpus")
    if (options.simulated or options.no_shrink) and not options.sequences:
        parser.error("--simulated and --no-shrink need --sequences")
    if options.corpus and options.probes:
        parser.error("--corpus takes no probe names")
    if options.swarm and (options.probes or options.corpus or options.sequences):
        parser.error("--swarm cannot be combined with probe names, --corpus or --sequences")
    probes = select(options.probes)
    if not probes:
        parser.error(f"no probe matches; there are: {', '.join(probe.name for probe in select())}")
    try:
        if options.sequences:
            return 0 if sequences.run(options) else 1
        if options.corpus:
            clean = corpus.compare(
                options.corpus,
                options.results,
                show_all=options.all,
                probe_all=options.probe_all,
                budget_s=options.budget,
            )
            return 0 if clean else 1
        is_clean = options.swarm or with_nomad(probes, options)
        if not options.probes:
            is_clean &= with_swarm(options)
        return 0 if is_clean else 1
    except (NomadUnavailableError, PermissionError, FileNotFoundError) as error:
        print(f"Error: {error}", file=sys.stderr)
        return 2


def with_nomad(probes: list[Probe], options: argparse.Namespace) -> bool:
    if not options.recorded and not record(probes):
        return False
    return options.record or compare(probes, show_all=options.all)


def with_swarm(options: argparse.Namespace) -> bool:
    if not options.recorded:
        swarm.record()
    return options.record or swarm.compare(show_all=options.all)


def record(probes: list[Probe]) -> bool:
    """Update the recordings; returns whether every probe ran to its end."""
    nomad = find_nomad()
    print(f"Running {len(probes)} probes on Nomad {VERSION}", file=sys.stderr)
    complete = True
    for name, observations in observe([nomad], probes).items():
        if CRASHED in observations:
            print(f"{name} crashed on Nomad and was not recorded:\n{observations[CRASHED]}")
            complete = False
        else:
            differences.record(name, observations)
    return complete


def compare(probes: list[Probe], *, show_all: bool) -> bool:
    """Print the differences; returns whether they are exactly those that the manual lists."""
    print(f"Running {len(probes)} probes on nomadpy", file=sys.stderr)
    observed = observe(NOMADPY, probes)
    crashed = {name: seen[CRASHED] for name, seen in observed.items() if CRASHED in seen}
    by_probe = {
        name: differences.between(name, differences.recording(name), seen)
        for name, seen in observed.items()
        if name not in crashed
    }
    all_differences = [
        difference for probe_differences in by_probe.values() for difference in probe_differences
    ]
    patterns = differences.listed()
    unlisted = differences.unlisted(all_differences, patterns)
    stale = differences.stale(by_probe, patterns, [probe.name for probe in select()])
    for difference in all_differences if show_all else unlisted:
        print(difference)
    for name, reason in crashed.items():
        print(f"{name} crashed on nomadpy:\n{reason}")
    for pattern in stale:
        print(f"{pattern} is listed in {differences.DELIBERATE.name} but no longer differs")
    print(
        f"{sum(map(len, observed.values()))} observations: {len(all_differences) - len(unlisted)} deliberate differences, "
        f"{len(unlisted)} unlisted, {len(stale)} stale entries, {len(crashed)} crashed probes"
    )
    return not (unlisted or stale or crashed)


if __name__ == "__main__":
    sys.exit(main())
