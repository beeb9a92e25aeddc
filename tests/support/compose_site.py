"""A one-node cluster from `cluster init`, and Compose projects on a machine that has a Docker daemon of its own."""

import contextlib
import json
import os
import subprocess
import sys

from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.lan_hosts import lan


def service(*volumes, **fields):
    """Return a service that sleeps, and that stops and becomes healthy quickly."""
    return {
        **({} if "build" in fields else {"image": IMAGE}),
        "command": "sleep 3600",
        "init": True,
        "restart": "always",
        "network_mode": "none",
        "mem_limit": "32m",
        "healthcheck": {"test": ["CMD", "true"], "interval": "1s", "retries": 10},
        "volumes": list(volumes),
        **fields,
    }


class Site:
    def __init__(self, host, node_docker, user_docker):
        self.host, self.node_docker, self.api = host, node_docker, host.api()
        self.environment = {
            "DOCKER_HOST": user_docker.endpoint,
            "NOMAD_ADDR": f"https://{host.address}:4646",
            "NOMAD_CACERT": str(next(host.config_dir.glob("nomad*-ca.pem"))),
            "NOMAD_TOKEN": host.admin_token(),
        }


@contextlib.contextmanager
def compose_site(*docker_flags, config=""):
    with contextlib.ExitStack() as cleanup:
        daemons = PrivateDocker(flags=docker_flags), PrivateDocker(flags=docker_flags)
        for daemon in daemons:
            cleanup.callback(daemon.remove)
        host = cleanup.enter_context(lan())("h1", 11)
        for daemon in daemons:
            daemon.start()
        import_image(daemons[1].socket)
        settings = f'endpoint = "{daemons[0].endpoint}"\nvolumes {{\nenabled = true\n}}'
        host.configure(f'plugin "docker" {{\nconfig {{\n{settings}\n}}\n}}\n{config}')
        host.init()
        yield Site(host, *daemons)


class App:
    """A project directory, whose name is the stack's."""

    timeout_s = 400

    def __init__(self, site, directory):
        self.site, self.directory, self.name = site, directory, directory.name
        directory.mkdir(parents=True)

    def write(self, name, content):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)

    def define(self, services, **sections):
        self.write("compose.yaml", json.dumps({"services": services, **sections}))

    def attempt(self, *words, **variables):
        done = subprocess.run(
            words,
            cwd=self.directory,
            env={**os.environ, **self.site.environment, **variables},
            text=True,
            timeout=self.timeout_s,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        print("$", *words, f"\n{done.stdout}")
        return done

    def run(self, *words, status=0, **variables):
        done = self.attempt(*words, **variables)
        assert done.returncode == status
        return done.stdout

    def cli(self, *words, **options):
        return self.run(sys.executable, "-um", "nomadpy", *words, **options)

    @contextlib.contextmanager
    def started(self, *words, **variables):
        """Run a command in the background, and kill it after the block."""
        with subprocess.Popen(
            [sys.executable, "-um", "nomadpy", *words],
            cwd=self.directory,
            env={**os.environ, **self.site.environment, **variables},
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def allocations(self, name):
        """Return the IDs of a service's running allocations, in the order of their indexes."""
        running = self.site.host.running(f"{self.name}-{name}")
        return [alloc["ID"] for alloc in sorted(running, key=lambda alloc: alloc["Name"])]

    def sh(self, name, script, index=0):
        container = f"{name}-{self.allocations(name)[index]}"
        endpoint = self.site.node_docker.endpoint
        return self.run(
            "docker", "exec", container, "sh", "-c", script, DOCKER_HOST=endpoint
        ).strip()

    def volumes(self):
        names = (volume["Name"] for volume in self.site.api.get("/v1/volumes", type="host"))
        return sorted(name for name in names if name.startswith(f"{self.name}-"))
