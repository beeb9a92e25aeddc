"""The task of the `warm-runs` workload. It gives each execution a unique response, and appends that to $LEDGER first."""

import os
import threading
from pathlib import Path

from nomadpy import sdk
from nomadpy.runtime.entropy import SystemEntropy

WORK_S = 0.01
"""Long enough for most kills to interrupt an execution that is already in the ledger."""


def execute(work: sdk.Work) -> bytes:
    """Record one execution, and return its response."""
    response = SystemEntropy().uuid()
    # One unbuffered append is atomic, and survives the death of the process.
    with Path(os.environ["LEDGER"]).open("ab", buffering=0) as ledger:
        ledger.write(f"{work.meta['key']} {work.run_id} {response}\n".encode())
    threading.Event().wait(WORK_S)
    return response.encode()


if __name__ == "__main__":
    sdk.serve(execute)
