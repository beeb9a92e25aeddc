"""Where a client connects to, and with which credentials."""

from typing import NamedTuple

DEFAULT_ADDRESS = "http://127.0.0.1:4646"
CONNECT_S = 10.0


class Settings(NamedTuple):
    """The agent's address and the caller's credentials. The last four fields come from a named context."""

    address: str = DEFAULT_ADDRESS
    region: str = ""
    namespace: str = ""
    token: str = ""
    ca_cert: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    server_name: str = ""
    skip_verify: bool = False
    context: str = ""
    ca_pem: str = ""
    ssh: str = ""
    ssh_options: tuple[str, ...] = ()
