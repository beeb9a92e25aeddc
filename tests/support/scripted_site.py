"""A Compose project in any shape of release_cases.py, whose releases break in a chosen way, with an outside dependency."""

import contextlib
import http.client
import http.server
import random
import socket
import ssl
import threading
import time

from tests.support.server.release_cases import OUTAGE_S, WARM_UP_S, Visit

PORT = 18413
_ADDRESS = "10.88.0.100"
_PAGE = f"""#!/bin/sh
status=200
case "$KIND $REQUEST_METHOD" in
    5xx*|"one-path POST") status=500;;
    4xx*) status=400;;
    hanging*) sleep 60;;
    slow-start*) [ $(($(date +%s) - $(cat /tmp/started))) -ge {WARM_UP_S} ] || status=503;;
esac
own=$status
[ $status != 200 ] || wget -qO /dev/null "$DEPENDENCY" || status=500
printf 'HTTP/1.0 %s X\\r\\n\\r\\nvisit %s %s %s' $status "$(cat /tmp/id)" $VERSION $own
"""
_WEB = """date +%s >/tmp/started; cat /proc/sys/kernel/random/uuid >/tmp/id
[ ! -d /data ] || printf 'SQLite format 3\\0' >/data/app.db
exec httpd -f -p 8000 -h /www
"""
_WORKER = 'while sleep 15; do [ "$KIND" != crashing-worker ] || exit 1; done\n'


class ScriptedSite:
    def __init__(self, app, case):
        self.app, self.case = app, case
        self.outage_until_s = 0
        self.dependency_url = ""
        self._host = f"{app.name}.example.test"
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE
        app.write("root/web.sh", _WEB)
        app.write("root/worker.sh", _WORKER)
        for name in ("index.cgi", "orders"):
            app.write(f"root/www/cgi-bin/{name}", _PAGE)
            (app.directory / f"root/www/cgi-bin/{name}").chmod(0o755)
        app.define(self._services(), volumes={"data": {}} if case.shape == "volume" else {})

    def _services(self):
        base = {"build": {"context": ".", "network": "none"}, "init": True, "restart": "always"}
        code = base | {"environment": ["VERSION", "KIND", "DEPENDENCY"]}
        web = code | {"command": "sh /web.sh", "deploy": {"replicas": self.case.replicas}}
        services = {"web": web, "worker": code | {"command": "sh /worker.sh"}}
        if self.case.shape == "published-port":
            web["ports"] = [f"{PORT}:8000"]
        elif self.case.shape == "own-proxy":
            web["expose"] = [8000]
            services["nginx"] = base | {
                "command": "nginx -e stderr -c /nginx.conf",
                "depends_on": ["web"],
                "x-nomadpy-expose": f"{self._host}:80",
            }
        else:
            web["x-nomadpy-expose"] = f"{self._host}:8000"
        if self.case.shape == "volume":
            web["volumes"] = ["data:/data"]
        return services

    def deploy(self, version, kind, *flags, status=0):
        variables = {"VERSION": str(version), "KIND": kind, "DEPENDENCY": self.dependency_url}
        return self.app.cli("up", *flags, status=status, **variables)

    def begin_outage(self):
        self.outage_until_s = time.monotonic() + OUTAGE_S

    def dependency_fails(self):
        has_background_error = self.case.history == "background-errors" and random.random() < 0.05
        return has_background_error or time.monotonic() < self.outage_until_s

    def visit(self, number):
        """Return the visit, or the status and body of a response that no instance of the application produced."""
        is_published = self.case.shape == "published-port"
        address = (self.app.site.host.address, PORT if is_published else 443)
        with contextlib.closing(http.client.HTTPConnection(self._host)) as connection:
            connection.sock = socket.create_connection(
                address, 10, (f"10.88.0.{100 + number % 20}", 0)
            )
            if not is_published:
                connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=self._host)
            is_order = random.random() < 0.25
            connection.request(*(("POST", "/cgi-bin/orders") if is_order else ("GET", "/")))
            response = connection.getresponse()
            body = response.read().decode()
        if not body.startswith("visit "):
            return f"{response.status} {body}"
        _, instance, version, own_status = body.split()
        return Visit(instance, int(version), is_own_error=own_status != "200")

    def running(self):
        return {
            name: [
                int(self.app.sh(name, "echo $VERSION", index))
                for index in range(len(self.app.allocations(name)))
            ]
            for name in ("web", "worker")
        }


@contextlib.contextmanager
def scripted_site(app, case):
    """Yield the site, with a good first release deployed. The project's image must have nginx."""
    scripted = ScriptedSite(app, case)

    class Dependency(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(500 if scripted.dependency_fails() else 200)
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer((_ADDRESS, 0), Dependency) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        scripted.dependency_url = f"http://{_ADDRESS}:{server.server_port}/"
        try:
            scripted.deploy(1, "good")
            yield scripted
        finally:
            server.shutdown()
