"""The CLI's two ends of the registry protocol: checking a login, and receiving layers from Docker."""

import base64
import contextlib
import hashlib
import json
import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.api_client.errors import CliError
from nomadpy.local import image_origins, registries
from nomadpy.local.docker_cli import Docker, LocalImage
from nomadpy.local.layer_receiver import Receiver
from nomadpy.models.registries import is_rejection, login_path, parse_image, registry_of_path
from nomadpy.server.access.variables.endpoints import path_error


@pytest.mark.parametrize(
    ("image", "parts"),
    [
        ("redis:7", ("docker.io", "library/redis", "7")),
        ("index.docker.io/team/app", ("docker.io", "team/app", "latest")),
        ("Mirror/app", ("mirror", "app", "latest")),
        ("localhost:5000/a/b:1@sha256:ab", ("localhost:5000", "a/b", "sha256:ab")),
    ],
)
def test_image_names_follow_dockers_rules(image, parts):
    assert parse_image(image) == parts


@given(st.text("ab1.:/@_~-é", max_size=20))
def test_no_two_registries_share_a_login(image):
    registry = parse_image(image).registry
    if path := login_path(registry):
        assert (path_error(path), registry_of_path(path)) == ("", registry)


def test_a_local_failure_or_a_rate_limit_is_not_a_rejected_login():
    assert is_rejection('Head "https://ghcr.io/v2/a/b/manifests/1": denied')
    assert not is_rejection("open /var/lib/docker/tmp/x: permission denied")
    assert not is_rejection(
        "toomanyrequests: You have reached your unauthenticated pull rate limit"
    )


def test_a_build_host_cannot_be_an_option():
    with pytest.raises(CliError, match="Invalid build host"):
        Docker("-v")


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class TokenRegistry(BaseHTTPRequestHandler):
    """Like Docker Hub, it requires a token even for public images."""

    def do_GET(self):
        sent, token = self.headers.get("Authorization", ""), None
        if self.path.partition("&scope=")[0] == "/token?service=test":
            token = {"": "guest", f"Basic {base64.b64encode(b'a:b').decode()}": "user"}.get(sent)
        allowed = token or sent == "Bearer user" or (sent and "/public/" in self.path)
        self.send_response(200 if allowed else 401)
        self.send_header(
            "WWW-Authenticate", f'Bearer realm="http://{self.headers["Host"]}/token",service="test"'
        )
        self.end_headers()
        self.wfile.write(json.dumps({"token": token}).encode() * bool(token))

    def do_HEAD(self):
        self.do_GET()


def test_a_registry_with_tokens_tells_public_from_private_and_checks_a_login():
    with serving(HTTPServer(("127.0.0.1", 0), TokenRegistry)) as server:
        host = f"127.0.0.1:{server.server_port}"
        for name, status in ("public", 200), ("private", 401):
            assert registries.anonymous_status(parse_image(f"{host}/{name}")) == status
        assert [registries.login_status(host, "a", password) for password in "bc"] == [200, 401]


def redirecting(target, requests):
    """Return a registry that has moved to `target`. It records each request's method and Authorization header."""

    class Handler(TokenRegistry):
        def do_GET(self):
            requests.append((self.command, self.headers.get("Authorization")))
            if self.path.startswith("/v2/"):
                self.send_response(307)
                self.send_header("Location", f"{target}/moved{self.path}")
                self.end_headers()
            else:
                super().do_GET()

    return HTTPServer(("127.0.0.1", 0), Handler)


def test_a_redirect_within_a_registry_keeps_the_login_and_the_method():
    requests = []
    with serving(redirecting("", requests)) as server:
        host = f"127.0.0.1:{server.server_port}"
        assert [registries.login_status(host, "a", password) for password in "bc"] == [200, 401]
        assert registries.anonymous_status(parse_image(f"{host}/public")) == 200
    assert requests[-2:] == [("HEAD", "Bearer guest")] * 2


def test_a_redirect_to_another_host_drops_the_authorization_header():
    requests = []
    with (
        serving(redirecting("", requests)) as other,
        serving(redirecting(f"http://127.0.0.1:{other.server_port}", [])) as server,
    ):
        registries._request("GET", f"http://127.0.0.1:{server.server_port}/v2/", "Bearer user")
    assert requests == [("GET", None)]


@pytest.mark.parametrize(
    ("status", "verdicts"),
    [(200, [False, False]), (404, [True, True]), (429, [False, True]), (503, [False, True])],
)
def test_only_200_means_that_a_registry_has_an_image(monkeypatch, status, verdicts):
    monkeypatch.setattr(registries, "anonymous_status", lambda _: status)
    image = SimpleNamespace(id="sha256:ab", in_containerd=True)
    assert verdicts == [
        image_origins.is_only_local(None, "web", image, was_pulled=False, if_unknown=guess)
        for guess in (False, True)
    ]


def test_the_receiver_keeps_only_verified_blobs_whatever_it_is_sent(tmp_path, monkeypatch):
    digest, crashes = f"sha256:{hashlib.sha256(b'abc').hexdigest()}", []
    monkeypatch.setattr("nomadpy.local.layer_receiver._MAX_FILES", 10**6)
    with serving(Receiver(tmp_path)) as receiver:
        receiver.handle_error = lambda *_: crashes.append(True)

        def send(line, body=b""):
            with (
                socket.create_connection(receiver.server_address) as connection,
                contextlib.suppress(OSError),
            ):
                connection.sendall(
                    f"{line} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n".encode() + body
                )
                connection.shutdown(socket.SHUT_WR)
                connection.recv(4096)

        def upload(parts):
            send("POST /v2/nomadpy-export/blobs/uploads/")
            send(f"PUT {next(reversed(receiver.uploads))}?digest={digest}", b"\r\n".join(parts))
            assert all(path.read_bytes() == b"abc" for path in receiver.blobs.values())

        upload([b"1", b"a", b"2", b"bc", b"0"])
        assert list(receiver.blobs) == [digest]
        given(
            st.lists(
                st.sampled_from([b"0", b"3", b"-1", b"abd", b"f" * 20]) | st.binary(max_size=4),
                max_size=6,
            )
        )(upload)()

        foreign = json.dumps({"config": {"digest": digest}, "layers": []}).encode()
        send(
            "PUT /v2/nomadpy-export/manifests/1", b"%x\r\n%s\r\n0\r\n\r\n" % (len(foreign), foreign)
        )
        assert receiver.manifest_of(LocalImage(f"sha256:{hashlib.sha256(foreign).hexdigest()}"))
        with pytest.raises(CliError):
            receiver.manifest_of(LocalImage(digest))
    assert not crashes
