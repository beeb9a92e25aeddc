"""Run `chaos -explore` or `-replay` on a project, and return its JSON."""

import json
import os
import time

RUNS = range(int(os.environ.get("NOMADPY_CHAOS_RUNS", "1")))


def explore(app, *flags, status):
    printed = app.cli("chaos", "-json", *flags, status=status)
    return json.JSONDecoder().raw_decode(printed[printed.index("\n{") + 1 :])[0]


def timed_exploration(app, *, status):
    started_s = time.monotonic()
    result = explore(app, "-explore", status=status)
    print(f"{result['Verdict']} It took {time.monotonic() - started_s:.0f}s.")
    return result
