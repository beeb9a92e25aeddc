"""Clients that store numbers through the HTTP APIs of other people's applications, and list them again."""

import base64
import contextlib
import hashlib
import http.client
import json
import re
import socket

from nomadpy.demo.client import ApiError

_CONNECT_TIMEOUT_S = 2
_TIMEOUT_S = 35
"""Longer than the ingress holds a request for a service without instances."""


class Client:
    """addresses: returns the name's DNS records. As in a browser, the next one is tried if a connection cannot be opened."""

    port = 443

    def __init__(self, name, addresses, tls, password):
        self._host_name, self._addresses, self._tls = f"{name}.example", addresses, tls
        self._login = base64.b64encode(f"admin:{password}".encode()).decode()
        self._requests = 0

    def write(self, number):
        raise NotImplementedError

    def stored(self):
        raise NotImplementedError

    def _connect(self):
        self._requests += 1
        addresses = self._addresses()
        for offset in range(len(addresses)):
            address = addresses[(self._requests + offset) % len(addresses)]
            with contextlib.suppress(OSError):
                return socket.create_connection((address, self.port), _CONNECT_TIMEOUT_S)
        raise ApiError(f"no host accepts connections on port {self.port}")

    def _request(self, method, path, body=None, headers=()):
        """Send one request, without retries, and return the response's body. Raises ApiError unless it succeeds."""
        defaults = {"Authorization": f"Basic {self._login}", "Content-Type": "application/json"}
        with contextlib.closing(http.client.HTTPConnection(self._host_name)) as connection:
            connection.sock = self._connect()
            address = connection.sock.getpeername()[0]
            try:
                connection.sock.settimeout(_TIMEOUT_S)
                if self.port == 443:
                    connection.sock = self._tls.wrap_socket(
                        connection.sock, server_hostname=self._host_name
                    )
                connection.request(method, path, body, defaults | dict(headers))
                response = connection.getresponse()
                text = response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                raise ApiError(f"through {address}: {error!r}") from error
        if response.status >= 300:
            raise ApiError(f"through {address}: {response.status} {text[:120]!r}")
        return text

    def _numbers(self, method, path, headers=()):
        text = self._request(method, path, headers=headers)
        return set(map(int, re.findall(r"entry-(\d+)", text)))


class Miniflux(Client):
    def write(self, number):
        self._request("POST", "/v1/categories", json.dumps({"title": f"entry-{number}"}))

    def stored(self):
        return self._numbers("GET", "/v1/categories")


class Kinto(Client):
    def write(self, number):
        self._request("PUT", f"/v1/buckets/entry-{number}", "{}")

    def stored(self):
        return self._numbers("GET", "/v1/buckets")


class Radicale(Client):
    port = 5232

    def write(self, number):
        self._request("MKCALENDAR", f"/admin/entry-{number}/")

    def stored(self):
        return self._numbers("PROPFIND", "/admin/", {"Depth": "1"})


class Isso(Client):
    def write(self, number):
        # Without a title, Isso would fetch the page.
        self._request(
            "POST", "/new?uri=/", json.dumps({"text": f"entry-{number}", "title": "Home"})
        )

    def stored(self):
        return self._numbers("GET", "/?uri=/")


class Pypiserver(Client):
    def write(self, number):
        form = (
            '--part\r\nContent-Disposition: form-data; name=":action"\r\n\r\nfile_upload\r\n'
            f'--part\r\nContent-Disposition: form-data; name="content"; filename="entry-{number}.tar.gz"'
            f"\r\n\r\n{number}\r\n--part--\r\n"
        )
        self._request("POST", "/", form, {"Content-Type": "multipart/form-data; boundary=part"})

    def stored(self):
        """A file counts only if it has the content that was uploaded."""
        links = re.findall(
            r"entry-(\d+)\.tar\.gz#sha256=(\w+)", self._request("GET", "/simple/entry/")
        )
        return {int(n) for n, digest in links if hashlib.sha256(n.encode()).hexdigest() == digest}
