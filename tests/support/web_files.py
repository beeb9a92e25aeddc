"""A web server on this machine with files, redirects, errors and git repositories."""

import contextlib
import http.server
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path


class WebFiles:
    """base: the URL. files: bodies by path. headers: sent with files and statuses. requests: each request's path and headers."""

    def __init__(self) -> None:
        self.base = ""
        self.files: dict[str, bytes] = {}
        self.moved: dict[str, str] = {}
        self.status: dict[str, int] = {}
        self.headers: dict[str, str] = {}
        self.repositories: Path | None = None
        self.requests: list[tuple[str, dict[str, str]]] = []


@contextlib.contextmanager
def serving() -> Iterator[WebFiles]:
    web = WebFiles()

    class Handler(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            pass

        def do_GET(self) -> None:
            path = self.path
            web.requests.append((path, {k.lower(): v for k, v in self.headers.items()}))
            bare = path.partition("?")[0]
            if ".git/" in bare:
                self.git()
            elif bare in web.moved:
                self.respond(302, b"", Location=web.moved[bare])
            elif bare in web.status:
                self.respond(web.status[bare], b"", **web.headers)
            elif bare in web.files:
                self.respond(200, web.files[bare], **web.headers)
            else:
                self.respond(404, b"")

        do_POST = do_GET  # noqa: N815

        def respond(self, status: int, body: bytes, **headers: str) -> None:
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def git(self) -> None:
            """Run Git's HTTP backend as CGI."""
            path, _, query = self.path.partition("?")
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            done = subprocess.run(
                ["git", "http-backend"],
                input=body,
                capture_output=True,
                check=True,
                env={
                    "GIT_PROJECT_ROOT": str(web.repositories),
                    "GIT_HTTP_EXPORT_ALL": "1",
                    "PATH_INFO": path,
                    "QUERY_STRING": query,
                    "REQUEST_METHOD": self.command,
                    "CONTENT_TYPE": self.headers.get("Content-Type", ""),
                    "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
                    "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
                    "PATH": "/usr/bin:/bin",
                    "GIT_CONFIG_COUNT": "1",
                    "GIT_CONFIG_KEY_0": "safe.directory",
                    "GIT_CONFIG_VALUE_0": "*",
                },
            ).stdout
            head, _, rest = done.partition(b"\r\n\r\n")
            headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n"))
            status = int(headers.pop("Status", "200").split()[0])
            self.respond(status, rest, **headers)

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    web.base = f"http://127.0.0.1:{server.server_address[1]}"
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        yield web
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
