"""Run a real Vault, and a PostgreSQL server for its database engine, on loopback."""

import contextlib
import glob
import json
import os
import shutil
import subprocess
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.partners import partner

_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def send(url, method="GET", body=None, headers=None):
    """Return the status and text of a response."""
    request = urllib.request.Request(url, body, headers or {}, method=method)
    try:
        with _OPENER.open(request, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


class RealVault:
    """A Vault with file storage, so that it survives `kill` and `start`. It has a KV v2 mount `secret` and a v1 mount `old`."""

    def __init__(self, directory):
        (port,) = free_ports(1)
        self.address = f"http://127.0.0.1:{port}"
        self.token = self._unseal_key = ""
        self._config = directory / "vault.json"
        listener = {"address": f"127.0.0.1:{port}", "tls_disable": True}
        config = {
            "storage": {"file": {"path": str(directory / "vault")}},
            "listener": {"tcp": listener},
            "disable_mlock": True,
            "disable_clustering": True,
        }
        self._config.write_text(json.dumps(config))

    def __enter__(self):
        self.start()
        self.write("sys/mounts/secret", type="kv", options={"version": "2"})
        self.write("sys/mounts/old", type="kv")
        until(lambda: self.send("GET", "secret/config")[0] == 200, seconds=30, what="the KV mount")
        return self

    def __exit__(self, *_):
        self.kill()

    @property
    def environment(self):
        return {"VAULT_ADDR": self.address, "VAULT_TOKEN": self.token}

    def start(self):
        self._process = subprocess.Popen(
            [partner("vault"), "server", f"-config={self._config}"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

        def responds():
            with contextlib.suppress(OSError):
                return self.send("GET", "sys/health")

        until(responds, seconds=90, what="Vault to listen")
        if not self.token:
            keys = self.write("sys/init", secret_shares=1, secret_threshold=1)
            self.token, (self._unseal_key,) = keys["root_token"], keys["keys"]
        self.unseal()

    def kill(self):
        self._process.kill()
        self._process.wait()

    def seal(self):
        self.write("sys/seal")

    def unseal(self):
        self.write("sys/unseal", key=self._unseal_key)
        until(lambda: self.send("GET", "sys/health")[0] == 200, seconds=30, what="Vault to unseal")

    def send(self, method, path, body=None, token=None):
        data = None if body is None else json.dumps(body).encode()
        headers = {"X-Vault-Token": self.token if token is None else token}
        return send(f"{self.address}/v1/{path}", method, data, headers)

    def write(self, path, /, **body):
        status, text = self.send("PUT", path, body)
        assert status in (200, 204), text
        return json.loads(text or "{}")

    def put(self, key, /, **data):
        """Write a secret in the KV v2 mount."""
        self.write(f"secret/data/{key}", data=data)

    def add_role(self, name, paths, **settings):
        """Add a JWT role that may use these paths. Requires `nomadpy setup vault`."""
        allowed = {"capabilities": ["create", "read", "update", "list"]}
        policy = json.dumps({"path": dict.fromkeys(paths, allowed)})
        self.write(f"sys/policies/acl/{name}", policy=policy)
        role = {"role_type": "jwt", "bound_audiences": ["vault.io"], "user_claim": "sub"}
        settings = {"token_period": "30m", **settings}
        self.write(f"auth/jwt-nomad/role/{name}", token_policies=[name], **role, **settings)

    def add_pki(self):
        """Let `pki/issue/web` issue certificates for example.test."""
        self.write("sys/mounts/pki", type="pki")
        self.write("pki/root/generate/internal", common_name="Test CA", key_type="ec", ttl="240h")
        names = {"allowed_domains": "example.test", "allow_subdomains": True}
        self.write("pki/roles/web", key_type="ec", not_before_duration="1s", **names)

    def add_database(self, postgres, *, ttl, max_ttl):
        """Let `database/creds/app` create PostgreSQL users."""
        self.write("sys/mounts/database", type="database")
        self.write(
            "database/config/main",
            plugin_name="postgresql-database-plugin",
            connection_url=f"postgresql://admin:admin@127.0.0.1:{postgres.port}/postgres?sslmode=disable",
            allowed_roles="app",
        )
        statement = (
            """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'"""
        )
        self.write(
            "database/roles/app",
            db_name="main",
            creation_statements=statement,
            default_ttl=ttl,
            max_ttl=max_ttl,
        )


class Postgres:
    """A PostgreSQL server that requires passwords. Its superuser is admin:admin."""

    def __enter__(self):
        paths = glob.glob("/usr/lib/postgresql/*/bin/initdb")
        self.programs = Path(paths[0] if paths else partner("initdb", "postgresql")).parent
        (self.port,) = free_ports(1)
        self._directory = directory = Path(tempfile.mkdtemp(prefix="nomadpy-postgres-"))
        directory.chmod(0o777)
        (directory / "password").write_text("admin")
        options = {"user": "nobody" if os.geteuid() == 0 else None, "cwd": directory}
        options |= {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        create = "-D data -U admin --pwfile=password -A scram-sha-256 --no-sync".split()
        subprocess.run([self.programs / "initdb", *create], check=True, **options)
        serve = f"-D data -F -h 127.0.0.1 -p {self.port} -k {directory}".split()
        self._process = subprocess.Popen([self.programs / "postgres", *serve], **options)
        until(lambda: self.accepts("admin", "admin"), seconds=60, what="PostgreSQL")
        return self

    def __exit__(self, *_):
        self._process.send_signal(3)
        self._process.wait()
        shutil.rmtree(self._directory)

    def accepts(self, user, password):
        url = f"postgresql://{user}:{password}@127.0.0.1:{self.port}/postgres"
        done = subprocess.run([self.programs / "psql", url, "-c", "select 1"], capture_output=True)
        return done.returncode == 0
