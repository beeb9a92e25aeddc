"""Run a job on three servers and a client that cannot import any feature: core_cluster.py DIRECTORY FEATURE...

It prints the result as JSON. A process of its own is needed, because other tests have already imported the features.
"""

import asyncio
import json
import sys
from pathlib import Path

DIRECTORY = Path(sys.argv[1])
FEATURES = set(sys.argv[2:])


class BlockFeatures:
    @staticmethod
    def find_spec(name, *_):
        if name in FEATURES:
            raise ImportError(f"the core imported {name}")


sys.meta_path.insert(0, BlockFeatures)

# ruff: noqa: E402 - the imports must follow the block
from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.fingerprint.parts import FingerprintConfig
from nomadpy.agent.fingerprint.run import HostFingerprint
from nomadpy.agent.resources.stats import HostSampler
from nomadpy.agent.servers.link import caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.task_logs.reader import RotatedLogs
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.calls import JobWrite
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.pki.keys import create_root_key
from nomadpy.pki.tls import load_material
from nomadpy.raft import RaftConfig, RealFiles
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import jobs
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.tls_network import TLSNetwork
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.server.core_server import CoreServer
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.process import BaseServerProcess

CLOCK = SystemClock()
ENTROPY = SystemEntropy()
CA = write_ca(DIRECTORY, now_ns=CLOCK.now_ns())


class CoreServerProcess(BaseServerProcess):
    server_class = CoreServer
    schema = SCHEMA


def credentials(role):
    return load_material(CA[0], *write_certificate(DIRECTORY, *CA, role, now_ns=CLOCK.now_ns()))


def server(name, address, addresses, material):
    server_id = ENTROPY.uuid()
    settings = ServerSettings(
        id=server_id, name=name, rpc_address=address, bootstrap_expect=3, retry_join=addresses
    )
    return CoreServerProcess(
        settings,
        RaftConfig(server_id=server_id, name=name, address=address, data_dir=str(DIRECTORY / name)),
        network=TLSNetwork(material),
        listen=address,
        files=RealFiles(),
        clock=CLOCK,
        entropy=ENTROPY,
        make_root_key=lambda: asyncio.to_thread(create_root_key, "global", ENTROPY, CLOCK),
        run_scheduler=asyncio.to_thread,
    )


def client(addresses):
    data_dir = DIRECTORY / "client"
    alloc_dir = DIRECTORY / "alloc"
    data_dir.mkdir()
    alloc_dir.mkdir()
    pool = Pool(TLSNetwork(credentials("client")), Dispatcher(), ENTROPY)
    options = {"driver.allowlist": "raw_exec", "driver.raw_exec.enable": "true"}
    drivers = build({}, CLOCK, options=options, alloc_dir=str(alloc_dir))
    sampler = HostSampler(CLOCK, alloc_dir=str(alloc_dir), core_mhz=1000)
    host = FingerprintConfig(data_dir=str(data_dir), network_interface="lo")
    return CoreAgent(
        AgentConfig(
            name="client", data_dir=str(data_dir), alloc_dir=str(alloc_dir), destroy_on_exit=True
        ),
        caller=caller_of_servers(pool, ServerList(addresses, ENTROPY)),
        drivers=drivers,
        fingerprint=HostFingerprint(host, drivers, CLOCK),
        host_stats=lambda: asyncio.to_thread(sampler.sample),
        task_logs=RotatedLogs(),
        clock=CLOCK,
        entropy=ENTROPY,
    )


async def run_job(servers):
    script = f"echo $NOMAD_ALLOC_ID > {DIRECTORY}/written-by-task"
    task = {
        "Name": "t",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", script]},
    }
    job = {"ID": "proof", "Type": "batch", "TaskGroups": [{"Name": "g", "Tasks": [task]}]}
    while not all(process.store.snapshot().node_count() for process in servers):
        await asyncio.sleep(0.05)
    follower = next(process for process in servers if not process.raft.is_leader)
    await follower.server.call(jobs.REGISTER, JobWrite(job=job))
    while True:
        views = [process.store.snapshot().allocs_by_job("default", "proof") for process in servers]
        if all(view and view[0].client_status in ("complete", "failed") for view in views):
            return {
                "allocations": [[view[0].id, view[0].client_status] for view in views],
                "voters": len(follower.configuration()),
                "leaders": sum(process.raft.is_leader for process in servers),
            }
        await asyncio.sleep(0.05)


async def main():
    addresses = [f"127.0.0.1:{port}" for port in json.loads(sys.stdin.readline())]
    material = credentials("server")
    servers = [server(f"s{n}", address, addresses, material) for n, address in enumerate(addresses)]
    for process in servers:
        await process.open()
    async with asyncio.timeout(120), asyncio.TaskGroup() as group:
        running = [group.create_task(part.run()) for part in (*servers, client(addresses))]
        print(json.dumps(await run_job(servers)))
        for task in running:
            task.cancel()


asyncio.run(main())
