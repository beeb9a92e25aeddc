"""Plant small bugs in the safety rules, one at a time, and list those that the quick tests miss."""

import argparse
import functools
import os
import random
import sys

import pytest

from tests.mutation import sandbox
from tests.mutation.mutants import mutants_of
from tests.mutation.targets import files_testing, find_targets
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
    parser.add_argument(
        "--files", type=int, default=12, help="how many test files a module gets (default: 12)"
    )
    parser.add_argument("--list", action="store_true", help="print the sample, and run nothing")
    options = parser.parse_args()
    for name in ("sample", "files"):
        if (count := getattr(options, name)) < 1:
            parser.error(f"--{name} must be at least 1, not {count}")
    return options


def matching_mutants(prefixes):
    modules = tuple(prefix.partition(":")[0] for prefix in prefixes)
    paths = [path for path in find_targets() if path.startswith(modules)]
    mutants = [mutant for path in paths for mutant in mutants_of(path)]
    for prefix in prefixes:
        if not any(mutant.name.startswith(prefix) for mutant in mutants):
            sys.exit(
                f"No mutant matches {prefix!r}. tests/mutation/targets.py selects the modules."
            )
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
    files_by_path = {mutant.path: files_testing(mutant.path)[: options.files] for mutant in sample}
    files = sorted({file for files in files_by_path.values() for file in files})
    arguments = ["--speed=quick", "--tb=native", "--assert=plain", "-qq"]
    return pytest.main([*arguments, *files], [Trials(sample, files_by_path, say)])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
