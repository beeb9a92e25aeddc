"""A command can pause between requests for longer than the agent keeps an idle connection."""

import contextlib
import select
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from nomadpy.api_client.client import Client, Settings


class ClosesWithoutNotice(BaseHTTPRequestHandler):
    def do_PUT(self):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntrue")


def test_a_write_uses_a_new_connection_if_the_idle_one_was_closed():
    with HTTPServer(("127.0.0.1", 0), ClosesWithoutNotice) as server:
        settings = Settings(f"http://127.0.0.1:{server.server_port}")
        with contextlib.closing(Client(settings)) as client:
            for _ in range(2):
                threading.Thread(target=server.handle_request, daemon=True).start()
                assert client.put("/") is True
                closed = select.poll()
                closed.register(client._connection.sock, select.POLLIN)
                assert closed.poll(60_000)


def test_a_command_can_clean_up_after_an_interrupted_request(monkeypatch):
    def interrupt(_connection):
        raise KeyboardInterrupt

    with HTTPServer(("127.0.0.1", 0), ClosesWithoutNotice) as server:
        client = Client(Settings(f"http://127.0.0.1:{server.server_port}"))
        with monkeypatch.context() as patch, contextlib.suppress(KeyboardInterrupt):
            patch.setattr("http.client.HTTPConnection.getresponse", interrupt)
            client.put("/")
        with server.get_request()[0], contextlib.closing(client):
            threading.Thread(target=server.handle_request, daemon=True).start()
            assert client.put("/") is True
