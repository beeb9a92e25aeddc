"""The `simulate nodes` command, which registers simulated nodes to test or benchmark servers."""

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many, number, text
from nomadpy.cli.core.output import say

FLAGS: tuple[Flag, ...] = (
    number("count", "The number of nodes. Defaults to 100, or to every row of a trace.", "num"),
    text(
        "shape",
        "The node profile: uniform, big, hetero, or openb:FILE to load nodes from a trace.",
        "shape",
    ),
    text(
        "mode",
        "The mode: static only sends heartbeats, and live also reports allocations as running.",
        "mode",
    ),
    many("address", "A server's RPC address, as host:port. Can be repeated.", "addr"),
    text("dc", "The nodes' datacenter. Defaults to dc1.", "datacenter"),
    text("ca", "The cluster's CA certificate file.", "path"),
    text("cert", "The client certificate file.", "path"),
    text("key", "The private key file for the client certificate.", "path"),
)


@command(
    "simulate nodes [options]",
    "Register simulated nodes with a server and keep them alive until interrupted.\n\n"
    "The nodes accept allocations but do not run tasks. "
    "Without -ca, -cert, and -key, they connect without TLS, which servers allow only on loopback.",
    flags=FLAGS,
    general=False,
)
def nodes(call: Call) -> int:
    """Register simulated nodes to load test the servers."""
    options = call.options
    mode = options.text("mode", "static")
    if mode not in ("static", "live"):
        raise UsageError(f'invalid value "{mode}" for flag -mode: use static or live')
    requested = options.number("count")
    if requested is not None and requested < 1:
        raise UsageError("flag -count must be at least 1")
    files = [options.text(name) for name in ("ca", "cert", "key")]
    if any(files) and not all(files):
        raise UsageError("flags -ca, -cert, and -key must be used together")

    import asyncio
    from pathlib import Path

    from nomadpy.pki.tls import load_material
    from nomadpy.rpc.tls_network import TLSNetwork
    from nomadpy.runtime.clock import SystemClock
    from nomadpy.runtime.entropy import SystemEntropy
    from nomadpy.runtime.errors import NomadError
    from nomadpy.simulator.nodes import SimulatedNodes, simulated

    clock, entropy = SystemClock(), SystemEntropy()
    try:
        material = load_material(*map(Path, files)) if all(files) else None
        fleet = SimulatedNodes(
            simulated(
                options.text("shape", "uniform"),
                requested,
                datacenter=options.text("dc", "dc1"),
                entropy=entropy,
            ),
            options.many("address") or ["127.0.0.1:4647"],
            live=mode == "live",
            network=TLSNetwork(material, role="client"),
            clock=clock,
            entropy=entropy,
        )
        asyncio.run(fleet.run(_print_progress))
    except KeyboardInterrupt:
        return 0
    except NomadError as error:
        raise CliError(f"Error simulating nodes: {error.message}") from error
    except ExceptionGroup as group:
        raise CliError(f"Error simulating nodes: {_first(group)}") from group
    return 0


def _print_progress(count: int, seconds: float) -> None:
    say(f"{count} nodes registered in {seconds:.2f} s. Press Ctrl-C to stop.")


def _first(group: ExceptionGroup[Exception]) -> str:
    """Return the message of the first error in an exception group."""
    problem: Exception = group
    while isinstance(problem, ExceptionGroup):
        problem = problem.exceptions[0]
    return str(problem)
