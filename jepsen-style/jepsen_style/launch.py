"""Start a deliberately broken node: python -m jepsen_style.launch MUTATION CONFIG-FILE

The product's own code builds the node, and this module patches it before it runs.
"""

import os
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from jepsen_style import mutations
from nomadpy.config.model import Config
from nomadpy.daemon.main import main as run_agent
from nomadpy.daemon.process import Node
from nomadpy.runtime.errors import NomadError

KIT = Path(__file__).resolve().parents[1]


def command(mutation: str, config_file: Path) -> list[str]:
    """The command line that starts a broken node; it needs `environment`."""
    return [sys.executable, "-m", "jepsen_style.launch", mutation, str(config_file)]


def environment(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which the kit can be imported without being installed."""
    before = inherited.get("PYTHONPATH", "")
    return {"PYTHONPATH": f"{KIT}{os.pathsep}{before}" if before else str(KIT)}


def build_broken(mutation: str, config: Config) -> Node:
    """Build and patch a node. Raises ConfigError first if patching is not allowed."""
    ca_file = config.tls.ca_file if config.tls.rpc else ""
    mutations.check(mutation, Path(ca_file).read_text(encoding="utf-8") if ca_file else "")
    node = Node(config)
    if node.server is not None:
        mutations.break_server(node.server.server, mutation)
    mutations.break_agent(node.drivers.values(), mutation)
    return node


def main(arguments: Sequence[str]) -> int:
    """Run the node until it is stopped; return the exit code."""
    if len(arguments) != 2:
        sys.stderr.write("usage: python -m jepsen_style.launch MUTATION CONFIG-FILE\n")
        return 2
    mutation, config_file = arguments
    try:
        return run_agent({"config": [config_file]}, partial(build_broken, mutation))
    except NomadError as error:
        sys.stderr.write(f"Error starting the agent: {error.message}\n")
        return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
