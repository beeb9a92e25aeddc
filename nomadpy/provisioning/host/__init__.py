"""The code that runs as root on the host.

It is sent over each SSH connection and runs before nomadpy is installed, on the host's own Python if it has one.
Except for `describe`, these modules therefore import only the standard library and those that precede them in MODULES.
"""

MODULES = (
    "files",
    "process",
    "packages",
    "layers",
    "versions",
    "firewall",
    "survey",
    "probes",
    "agent",
    "data_move",
    "switch",
    "power",
    "peers",
    "restore",
    "debian",
    "serve",
)
