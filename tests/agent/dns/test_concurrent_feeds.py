"""Both name feeds decode their first table at the same time, each in a thread."""

import subprocess
import sys

import pytest

# Each child process starts with fresh decoders, like a new agent.
RACE = """
import os, sys, threading
from nomadpy.models.nodes import proxy

instance = proxy.ProxiedInstance(id="a", address="10.0.0.1", port=80, maybe_local=True)
services = [proxy.ProxiedService(namespace="default", name="web", instances=[instance])]
tables = {proxy.unpack: services, proxy.unpack_consul: proxy.ConsulNames(services=services)}
sys.setswitchinterval(1e-6)

def decode(unpack):
    packed = proxy.pack(tables[unpack])
    barrier.wait()
    results[unpack] = unpack(packed)

failures = 0
for _ in range(60):
    if os.fork() == 0:
        barrier, results = threading.Barrier(2), {}
        thread = threading.Thread(target=decode, args=[proxy.unpack_consul])
        thread.start()
        decode(proxy.unpack)
        thread.join()
        os._exit(results != tables)
    failures += os.wait()[1] != 0
print(failures)
"""


@pytest.mark.real_time
def test_decoding_both_first_tables_concurrently_does_not_crash(tmp_path):
    command = [sys.executable, "-c", RACE]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, cwd=tmp_path)
    assert done.stdout == "0\n", done.stderr
