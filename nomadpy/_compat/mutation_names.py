"""`nomadpy.mutations` of release 7652b5c. The deliberate bugs themselves are in the fault-injection kit, not in the package."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from types import ModuleType

from nomadpy.runtime.errors import ConfigError

VARIABLE = "NOMADPY_MUTATION"
KIT_CA = "nomadpy fault-injection kit CA"

SERVER_MUTATIONS = {
    "stale-reads": "serve every read from local state without contacting the leader",
    "drop-acknowledged-write": "acknowledge every 40th variable write without applying it",
    "ignore-check-and-set": "ignore the check-and-set index on variable writes",
    "double-lock": "grant a variable lock that is already held",
    "no-fence": "ignore the lock ID on variable writes",
    "lose-job": "drop every 10th job shortly after acknowledging it",
    "lost-wake": "make every 4th blocking query miss its change",
    "index-goes-back": "return an outdated index for every 10th blocking query",
    "place-twice": "place every allocation on a second node as well",
    "overcommit": "put every allocation on the first node, whether it fits or not",
    "skip-fsync": "acknowledge writes without fsync; a power failure exposes it",
    "bless-deployment": "report every failed deployment as successful",
}
AGENT_MUTATIONS = {
    "forget-task": "fail to recover tasks after an agent restart",
    "leak-process": "leak a process for every task",
    "leak-dir": "leak allocation directories",
    "print-secret": "log the environment of every task",
}
MUTATIONS = SERVER_MUTATIONS | AGENT_MUTATIONS


def apply(server: object, environment: Mapping[str, str], ca_pem: str | None) -> None:
    """Apply the mutation that `environment` names. Raises ConfigError unless the server uses the kit's CA."""
    if name := environment.get(VARIABLE):
        _load_kit(name, ca_pem).break_server(server, name)


def apply_to_agent(
    drivers: Mapping[str, object], environment: Mapping[str, str], ca_pem: str | None
) -> None:
    """Like `apply`, for a client's drivers."""
    if name := environment.get(VARIABLE):
        _load_kit(name, ca_pem).break_agent(drivers.values(), name)


def _load_kit(name: str, ca_pem: str | None) -> ModuleType:
    try:
        kit = import_module("jepsen_style.mutations")
    except ModuleNotFoundError as cause:
        raise ConfigError(
            f"{VARIABLE} needs the fault-injection kit: add a checkout's jepsen-style/ to PYTHONPATH"
        ) from cause
    kit.check(name, ca_pem or "")
    return kit
