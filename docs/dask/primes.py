"""Count the primes below 100 million on a temporary Dask cluster. Usage: primes.py [PYTHON_ON_THE_NODES]"""

import logging
import math
import sys

from dask_cluster import dask_cluster

from nomadpy import sdk

SEGMENT = 1_000_000


def count_primes(start: int) -> int:
    """Sieve one segment."""
    start, end = max(start, 2), start + SEGMENT
    is_prime = bytearray([1]) * (end - start)
    for factor in range(2, math.isqrt(end) + 1):
        first = max(factor * factor, start + -start % factor)
        is_prime[first - start :: factor] = bytes(len(range(first, end, factor)))
    return is_prime.count(1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    python = sys.argv[1] if sys.argv[1:] else "python3"
    with sdk.Client() as client, dask_cluster(client, python=python, max_workers=3) as dask:
        counts = dask.map(count_primes, range(0, 100_000_000, SEGMENT))
        print(dask.submit(sum, counts).result(), "primes")
