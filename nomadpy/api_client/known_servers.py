"""The servers that a context has learned: query them, validate them, and keep them between commands.

Each context has a file of its own, so routine updates never rewrite the tokens in contexts.json.
"""

import contextlib
import http.client
import json
import os
import re
import socket
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from nomadpy.api_client.config_directory import config_directory

if TYPE_CHECKING:
    import ssl

MAX_SERVERS = 32
_MAX_BYTES = 64 << 10
# Hosts become arguments of `ssh`, which can pass them to a shell in a ProxyCommand.
_HOST = r"(\w[\w.-]{0,252}|\[[\da-fA-F:.]{2,45}\])"
_REGION = r"[\w-]{1,51}"


class Server(NamedTuple):
    """address: the advertised HOST:PORT of its API. id: "" if an older version reported it.

    public_host: where the person who shared the context reached it, which differs behind NAT.
    """

    address: str
    id: str = ""
    public_host: str = ""

    @property
    def host(self) -> str:
        """The advertised host, with brackets if it is an IPv6 address."""
        return self.address.rpartition(":")[0]

    @property
    def port(self) -> int:
        """The API's port."""
        return int(self.address.rpartition(":")[2])


class KnownServers(NamedTuple):
    """home: the advertised address of the server behind the context's own address.

    preferred: the URL and SSH destination in use, unless they are the context's own.
    """

    region: str = ""
    servers: tuple[Server, ...] = ()
    home: str = ""
    preferred: tuple[str, ...] = ()

    def with_details(self, reported: Server) -> Server:
        """Add what is known about a server, but missing from an agent's report."""
        for server in self.servers:
            if reported.id and server.id == reported.id:
                return reported._replace(public_host=server.public_host)
            if not reported.id and server.host == reported.host:
                return server
        return reported

    def to_json(self) -> dict[str, Any]:
        """Return what `from_json` reads."""
        return self._asdict() | {"servers": [server._asdict() for server in self.servers]}


def from_json(document: Any) -> KnownServers:
    """Return the valid parts of decoded JSON."""
    if not isinstance(document, dict) or not _matches(_REGION, document.get("region")):
        return KnownServers()
    servers = [
        Server(row.get("address", ""), row.get("id", ""), row.get("public_host", ""))
        for row in _items(document.get("servers"), dict)
    ]
    return KnownServers(
        document["region"],
        tuple(filter(is_valid, servers)),
        home if isinstance(home := document.get("home"), str) else "",
        tuple(_items(document.get("preferred"), str)),
    )


def is_valid(server: Server) -> bool:
    """Return whether a server's fields are safe in a URL, a filename and an `ssh` command."""
    return (
        _matches(_HOST + r":\d{1,5}", server.address)
        and 0 < server.port < 65536
        and _matches(r"[\w-]{0,64}", server.id)
        and _matches(_HOST + "?", server.public_host)
        and all(map(_is_well_formed, (server.host, server.public_host)))
    )


def _is_well_formed(host: str) -> bool:
    try:
        if host.startswith("["):
            socket.inet_pton(socket.AF_INET6, host[1:-1])
        host.encode("idna")
    except OSError, UnicodeError:
        return False
    return True


def query(connection: http.client.HTTPConnection) -> tuple[KnownServers, bool]:
    """Return an agent's servers, with the responding one as `home`, and whether it has a leader. No token is sent.

    Raises OSError and HTTPException.
    """
    certificate: dict[str, Any] = cast("ssl.SSLSocket", connection.sock).getpeercert() or {}
    names = certificate.get("subjectAltName", ())
    matches = (re.fullmatch(rf"(server|client)\.({_REGION})\.nomad", name) for _, name in names)
    role, region = next((match.groups() for match in matches if match), ("", ""))
    status, body = _get(connection, "/v1/status/servers")
    if isinstance(body, dict):
        rows = _items(body.get("Servers"), dict)
        servers = [{"address": row.get("Address"), "id": row.get("ID")} for row in rows]
        # A client or a proxy only forwards a server's response.
        home = body.get("Address") if role == "server" else ""
        document = {"region": body.get("Region"), "servers": servers, "home": home}
        return from_json(document), body.get("HasLeader") is True
    if status in (401, 403):  # A proxy requires credentials, which says nothing about the agent.
        return KnownServers(), True
    # Nomad lists only RPC addresses, so assume that all servers have the same API port.
    peers = _items(_get(connection, "/v1/status/peers")[1], str)
    servers = [{"address": f"{peer.rpartition(':')[0]}:{connection.port}"} for peer in peers]
    document = {"region": region, "servers": servers}
    return from_json(document), bool(_get(connection, "/v1/status/leader")[1])


def load(context: str, origin: list[str]) -> KnownServers:
    """Return what a context learned while it had this address and SSH destination. A damaged file is learned again."""
    with (
        contextlib.suppress(OSError, ValueError, RecursionError),
        open(_path(context), "rb") as file,
    ):
        document = json.loads(file.read(_MAX_BYTES))
        if isinstance(document, dict) and document.get("origin") == origin:
            return from_json(document)
    return KnownServers()


def save(context: str, origin: list[str], known: KnownServers) -> None:
    """Replace a context's file. Raises OSError."""
    from pathlib import Path

    from nomadpy.runtime.files.atomic_file import replace_file

    content = json.dumps({"origin": origin, **known.to_json()}, indent=2)
    replace_file(Path(_path(context)), content.encode() + b"\n", 0o600)


def forget(context: str) -> None:
    """Delete a context's file. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(_path(context))


def _path(context: str) -> str:
    return os.path.join(config_directory(), f"servers-{context.replace('/', '%2F')}.json")


def _get(connection: http.client.HTTPConnection, path: str) -> tuple[int, Any]:
    connection.request("GET", path)
    response = connection.getresponse()
    body = response.read(_MAX_BYTES)
    if not response.isclosed():
        connection.close()
    with contextlib.suppress(ValueError, RecursionError):
        if response.status == 200:
            return response.status, json.loads(body)
    return response.status, None


def _items(value: Any, kind: type) -> list[Any]:
    items = value[:MAX_SERVERS] if isinstance(value, list) else []
    return [item for item in items if isinstance(item, kind)]


def _matches(pattern: str, value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(pattern, value, re.ASCII) is not None
