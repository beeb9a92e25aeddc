"""Run a simulation's seeds on all cores."""

import logging
from concurrent.futures import ProcessPoolExecutor


def run_seeds(run, seeds):
    """Return each seed's verdict. A failed seed is replayed with `./run sim`, so the workers do not log."""
    with ProcessPoolExecutor(initializer=logging.disable) as pool:
        return list(pool.map(run, seeds))
