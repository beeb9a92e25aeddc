"""A TLS relay that captures a tool's requests, and passes all bytes on unchanged."""

import asyncio
import contextlib
import json
import re
import ssl
import subprocess
import threading
from urllib.parse import urlsplit

from tests.compare.agent import NODE_IP

_PORT = 14646


def start_relay(directory, admin, captured):
    """Append each request to `captured` until the process exits. Return the variables that select the relay."""
    agent = urlsplit(admin.address)
    if agent.scheme == "https":
        # The agent's own certificate, because tools must accept it.
        ca_file, stem = admin.verify, directory / "node/tls/global-server-nomad"
        upstream_tls = ssl.create_default_context(cafile=ca_file)
    else:
        ca_file, stem, upstream_tls = f"{directory}/relay.pem", directory / "relay", None
        command = f"openssl req -x509 -nodes -subj /CN=relay -addext subjectAltName=IP:{NODE_IP} -out {ca_file} -keyout {stem}-key.pem"
        subprocess.run(command.split(), check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{stem}.pem", f"{stem}-key.pem")

    async def read_request(reader):
        head = await reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"(?i)content-length: (\d+)", head)
        body = await reader.readexactly(int(length[1]) if length else 0)
        method, path = head.decode().split()[:2]
        captured.append({"method": method, "path": path, "body": json.loads(body or "null")})
        return head + body

    async def relay(from_tool, to_tool):
        from_agent, to_agent = await asyncio.open_connection(
            agent.hostname, agent.port, ssl=upstream_tls
        )
        await asyncio.gather(
            _copy(lambda: read_request(from_tool), to_agent),
            _copy(lambda: from_agent.read(65536), to_tool),
        )

    loop = asyncio.new_event_loop()
    loop.run_until_complete(asyncio.start_server(relay, NODE_IP, _PORT, ssl=tls))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return {"NOMAD_ADDR": f"https://{NODE_IP}:{_PORT}", "NOMAD_CACERT": ca_file}


async def _copy(read, writer):
    with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
        while data := await read():
            writer.write(data)
