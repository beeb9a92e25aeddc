"""Simulated nodes for a real Nomad server: the counterpart of `nomadpy simulate nodes -shape big -mode static`.

    python -m bench.nomad_nodes HOST:RPC_PORT COUNT [--ca FILE --cert FILE --key FILE]

The nodes register over Nomad's msgpack RPC and send heartbeats until the process is stopped.
"""

import argparse
import asyncio
import ipaddress
import ssl
import time
import uuid
from typing import Any

import msgspec

CONNECTIONS = 16
CPU_MHZ, CORES, MEMORY_MB, DISK_MB = 64_000, 32, 262_144, 1_024_000
_DRIVERS = ("raw_exec", "docker", "exec", "mock_driver")
_RPC_PROTOCOL = b"\x01"
_TLS_PROTOCOL = b"\x04"
_ARRAY_OF_TWO = b"\x92"

Node = dict[str, Any]


class _Header(msgspec.Struct):
    error: str = msgspec.field(name="Error", default="")


class _Reply(msgspec.Struct):
    heartbeat_ttl_ns: int = msgspec.field(name="HeartbeatTTL", default=0)


class Connection:
    """An RPC connection with one call at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._sequence = 0
        writer.write(_RPC_PROTOCOL)

    async def call(self, method: str, **arguments: object) -> _Reply:
        """Raises RuntimeError if the server returns an error, and ConnectionError if it disconnects."""
        self._sequence += 1
        header = msgspec.msgpack.encode({"ServiceMethod": method, "Seq": self._sequence})
        self._writer.write(header + msgspec.msgpack.encode({**arguments, "Region": "global"}))
        # A response is two values with no length prefix, so it is complete once both can be decoded.
        received = _ARRAY_OF_TWO
        while chunk := await self._reader.read(1 << 16):
            received += chunk
            try:
                status, reply = msgspec.msgpack.decode(received, type=tuple[_Header, _Reply | None])
            except msgspec.ValidationError:
                raise
            except msgspec.DecodeError:
                continue
            if status.error or reply is None:
                raise RuntimeError(f"{method} failed: {status.error}")
            return reply
        raise ConnectionError(f"the server closed the connection during {method}")

    async def heartbeat(self, node: Node) -> float:
        """Report the node as ready, and return the seconds until it must do so again."""
        reply = await self.call(
            "Node.UpdateStatus", NodeID=node["ID"], Status="ready", AuthToken=node["SecretID"]
        )
        return reply.heartbeat_ttl_ns / 1e9


def make_node(number: int) -> Node:
    address, rack = str(ipaddress.IPv4Address("10.0.0.0") + number), f"r{number % 40}"
    return {
        "ID": str(uuid.uuid4()),
        "SecretID": str(uuid.uuid4()),
        "Name": f"sim-{number:05}",
        "Datacenter": "dc1",
        "NodePool": "default",
        "NodeClass": "b",
        "HTTPAddr": f"{address}:4646",
        "Status": "initializing",
        "SchedulingEligibility": "eligible",
        "Attributes": {
            "kernel.name": "linux",
            "cpu.arch": "amd64",
            "cpu.numcores": str(CORES),
            "os.name": "debian",
            "nomad.version": "1.9.0",
            "rack": rack,
            **{f"driver.{name}": "1" for name in _DRIVERS},
        },
        "Drivers": {name: {"Detected": True, "Healthy": True} for name in _DRIVERS},
        "Meta": {"rack": rack},
        "NodeResources": _resources(address),
        "ReservedResources": {"Networks": {"ReservedHostPorts": "22"}},
    }


def _resources(address: str) -> dict[str, Any]:
    cores = [{"ID": core, "Grade": True, "BaseSpeed": CPU_MHZ // CORES} for core in range(CORES)]
    topology = {"Nodes": [0], "Distances": [[10]], "Cores": cores, "OverrideTotalCompute": CPU_MHZ}
    interface = {"Mode": "host", "Device": "eth0"}
    addresses = [{"Family": "ipv4", "Alias": "default", "Address": address}]
    return {
        "Cpu": {
            "CpuShares": CPU_MHZ,
            "TotalCpuCores": CORES,
            "ReservableCpuCores": list(range(CORES)),
        },
        "Processors": {"Topology": topology},
        "Memory": {"MemoryMB": MEMORY_MB},
        "Disk": {"DiskMB": DISK_MB},
        "Networks": [{**interface, "CIDR": f"{address}/32", "IP": address, "MBits": 1000}],
        "NodeNetworks": [{**interface, "Speed": 1000, "Addresses": addresses}],
        "MinDynamicPort": 20_000,
        "MaxDynamicPort": 32_000,
    }


async def _keep_alive(host: str, port: int, nodes: list[Node], tls: ssl.SSLContext | None) -> None:
    reader, writer = await asyncio.open_connection(host, port)
    if tls:
        writer.write(_TLS_PROTOCOL)
        await writer.start_tls(tls, server_hostname="server.global.nomad")
    connection = Connection(reader, writer)
    due: dict[int, float] = {}
    for number, node in enumerate(nodes):
        await connection.call("Node.Register", Node=node, CreateNodePool=True)
        due[number] = time.monotonic() + await connection.heartbeat(node) / 2
    while due:
        number = min(due, key=due.__getitem__)
        await asyncio.sleep(due[number] - time.monotonic())
        due[number] = time.monotonic() + max(2.0, await connection.heartbeat(nodes[number]) / 2)


async def simulate(address: str, count: int, tls: ssl.SSLContext | None = None) -> None:
    host, _, port = address.rpartition(":")
    nodes = [make_node(number) for number in range(count)]
    async with asyncio.TaskGroup() as tasks:
        for first in range(min(CONNECTIONS, count)):
            tasks.create_task(_keep_alive(host, int(port), nodes[first::CONNECTIONS], tls))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("count", type=int)
    for name in ("--ca", "--cert", "--key"):
        parser.add_argument(name, metavar="FILE")
    options = parser.parse_args()
    tls = None
    if options.ca:
        tls = ssl.create_default_context(cafile=options.ca)
        tls.load_cert_chain(options.cert, options.key)
    asyncio.run(simulate(options.address, options.count, tls))


if __name__ == "__main__":
    main()
