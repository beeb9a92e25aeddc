"""Plant small bugs in the safety rules, one at a time, and list those that the quick tests miss."""

import argparse
import functools
import os
import random
import sys

import pytest

from tests.mutation import sandbox
from tests.mutation.mutants import mutants_of
from tests.mutation.targets import TARGETS, files_testing
from tests.mutation.trials import Trials


def parse_options():
    parser = argparse.ArgumentParser(prog="./run mutate", description=__doc__)
    parser.add_argument(
        "prefixes",
        nargs="*",
        metavar="PREFIX",
        help="the start of a module's path or of a mutant's name (default: every module)",
    )
    parser.add_argument("--sample", type=int, default=100, help="how many to try (default: 100)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the sample (default: 1)")
    parser.add_argument("--list", action="store_true", help="print the sample, and run nothing")
    options = parser.parse_args()
    if options.sample < 1:
        parser.error(f"--sample must be at least 1, not {options.sample}")
    return options


def matching_mutants(prefixes):
    modules = tuple(prefix.partition(":")[0] for prefix in prefixes)
    mutants = [m for path in TARGETS if path.startswith(modules) for m in mutants_of(path)]
    for prefix in prefixes:
        if not any(mutant.name.startswith(prefix) for mutant in mutants):
            sys.exit(f"No mutant matches {prefix!r}. tests/mutation/targets.py lists the modules.")
    return [mutant for mutant in mutants if mutant.name.startswith(tuple(prefixes))]


def main():
    options = parse_options()
    if sandbox.ROOT != sandbox.SOURCE:
        return sandbox.run([sandbox.PYTHON, "-m", "tests.mutation", *sys.argv[1:]])
    mutants = matching_mutants(options.prefixes or [""])
    sample = sorted(random.Random(options.seed).sample(mutants, min(options.sample, len(mutants))))
    # pytest captures the standard output.
    say = functools.partial(print, file=os.fdopen(os.dup(1), "w"), flush=True)
    say(f"Seed {options.seed} chose {len(sample)} of {len(mutants)} mutants.")
    if options.list:
        say("\n".join(mutant.name for mutant in sample))
        return 0
    files = sorted({file for mutant in sample for file in files_testing(mutant.path)})
    arguments = ["--speed=quick", "-m", "not real_time", "--tb=native", "-qq", *files]
    return pytest.main(arguments, [Trials(sample, say)])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
