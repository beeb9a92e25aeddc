"""The Compose projects of the applications that explorations are tested on."""

import shutil
import subprocess
from pathlib import Path

from jepsen_style.lab import disks

from tests.support import partners
from tests.support.compose_site import App
from tests.support.docker_daemon import IMAGE
from tests.support.drill.application_images import base_archive
from tests.support.drill.reference_applications import Django

OPTIONS = """
write: POST /orders id=$CHAOS_ID
verify: GET /orders
invariant: GET /audit
"""
RACE_OPTIONS = """
probe: ["POST /orders?$CHAOS_ID", "POST /coupons?$CHAOS_ID", "POST /banner?$CHAOS_ID", "GET /banner"]
invariant: GET /audit
"""
QUEUE_OPTIONS = """
write: POST /jobs?$CHAOS_ID
verify: GET /jobs
header: ["Idempotency-Key: $CHAOS_ID"]
"""
NODE_OPTIONS = """
write: POST /tickets?$CHAOS_ID
verify: GET /tickets
invariant: GET /audit?$CHAOS_ID
"""
ROSTER_OPTIONS = """
probe: ["POST /leave/alice?$CHAOS_ID", "POST /leave/bob?$CHAOS_ID"]
invariant: GET /audit
"""
_NODE_PACKAGES = ("pg@8", "ioredis@6")
_REDIS = (
    "busybox ln -sf /usr/bin/redis-check-rdb /redis-server; exec /redis-server --protected-mode no"
)
_POSTGRES = (
    "cd /usr/lib/postgresql/*/bin; "
    "[ -d /data/pg ] || { ./initdb -N -U postgres /data/pg; echo host all all all trust >> /data/pg/pg_hba.conf; }; "
    "rm -f /data/pg/postmaster.pid; exec ./postgres -D /data/pg -h 0.0.0.0 -k '' -c shared_buffers=16MB"
)


def unpack_debian(root):
    """Unpack the Django drill's packages. Mounting them is much faster than uploading an image."""
    subprocess.run(["tar", "-xf", base_archive(Django.packages), "-C", root, "./usr"], check=True)
    root.chmod(0o755)
    return root


def _service(root, command, *volumes, **fields):
    libraries = [f"{root}/usr/{name}:/{name}:ro" for name in ("lib", "lib64")]
    return {
        "image": IMAGE,
        "command": ["sh", "-c", command],
        "init": True,
        "mem_limit": "192m",
        "restart": "always",
        "volumes": [f"{root}/usr:/usr:ro", *libraries, *volumes],
        **fields,
    }


def _python(root, role, bugs, *volumes):
    command = f"exec /usr/bin/python3 -u /app.py {role}"
    environment = {"BUGS": ",".join(bugs)}
    return _service(root, command, "./app.py:/app.py:ro", *volumes, environment=environment)


def _databases(debian):
    passwd = "./passwd:/etc/passwd:ro"
    return {
        "redis": _service("", _REDIS, expose=[6379]),
        "db": _service(debian, _POSTGRES, "db:/data", passwd, user="70", expose=[5432]),
    }


def _project(site, directory, source, options, services):
    """The service `web` gets a route, and every other one but `worker` listens on a port."""
    for name, service in services.items():
        if name == "web":
            service["x-nomadpy-expose"] = f"{directory.name}.example:8000"
        elif name != "worker":
            service.setdefault("expose", [8000])
    app = App(site, directory)
    app.timeout_s = 2400
    code = Path(__file__).with_name(source)
    app.write(f"app{code.suffix}", code.read_text())
    app.write("passwd", "postgres:x:70:70::/data:/bin/sh\n")
    app.write("nomadpy-chaos.yaml", options)
    mounts = (mount for service in services.values() for mount in service["volumes"])
    volumes = {mount.partition(":")[0]: {} for mount in mounts if mount.endswith(":/data")}
    app.define(services, volumes=volumes)
    return app


def order_project(site, directory, debian, bugs=()):
    roles = ("orders", "payments", "bank", "warehouse", "web", "worker")
    services = {role: _python(debian, role, bugs) for role in roles}
    services["receipts"] = _python(debian, "receipts", bugs, "receipts:/data")
    return _project(site, directory, "order_system.py", OPTIONS, services | _databases(debian))


def race_project(site, directory, debian, bugs=()):
    services = {role: _python(debian, role, bugs) for role in ("web", "pricing")}
    return _project(site, directory, "race_shop.py", RACE_OPTIONS, services | _databases(debian))


def roster_project(site, directory, debian, bugs=()):
    services = {role: _python(debian, role, bugs) for role in ("web", "roster")}
    return _project(site, directory, "on_call_roster.py", ROSTER_OPTIONS, services)


def queue_project(site, directory, debian):
    services = {role: _python(debian, role, ()) for role in ("web", "worker")}
    services |= {role: _python(debian, role, (), f"{role}:/data") for role in ("queue", "archive")}
    return _project(site, directory, "slow_queue.py", QUEUE_OPTIONS, services)


def node_project(site, directory, debian, bugs=()):
    def install(target):
        flags = ("--no-audit", "--no-fund", "--no-update-notifier", "--ignore-scripts")
        partners.install("npm", "install", *flags, "--prefix", target, *_NODE_PACKAGES)

    modules = disks.cached("node", repr(_NODE_PACKAGES).encode(), install) / "node_modules"
    node = Path(shutil.which("node")).resolve()
    volumes = ("./app.mjs:/app.mjs:ro", f"{modules}:/node_modules:ro", f"{node}:/node:ro")
    environment = {"BUGS": ",".join(bugs)}
    services = {
        role: _service("", f"exec /node /app.mjs {role}", *volumes, environment=environment)
        for role in ("web", "bank")
    }
    return _project(
        site, directory, "node_tickets.mjs", NODE_OPTIONS, services | _databases(debian)
    )
