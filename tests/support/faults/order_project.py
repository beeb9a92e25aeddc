"""The Compose project of order_system.py."""

import subprocess
from pathlib import Path

from tests.support.compose_site import App
from tests.support.docker_daemon import IMAGE
from tests.support.drill.application_images import base_archive
from tests.support.drill.reference_applications import Django

OPTIONS = """
write: POST /orders id=$CHAOS_ID
verify: GET /orders
invariant: GET /audit
"""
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


def order_project(site, directory, debian, bugs=()):
    def service(command, *volumes, root=debian, **fields):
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

    def python(role, *volumes, **fields):
        command = f"exec /usr/bin/python3 -u /app.py {role}"
        environment = {"BUGS": ",".join(bugs)}
        return service(command, "./app.py:/app.py:ro", *volumes, environment=environment, **fields)

    services = {
        role: python(role, expose=[8000]) for role in ("orders", "payments", "bank", "warehouse")
    }
    services["web"] = python("web", **{"x-nomadpy-expose": f"{directory.name}.example:8000"})
    services["receipts"] = python("receipts", "receipts:/data", expose=[8000])
    services["worker"] = python("worker")
    services["redis"] = service(_REDIS, root="", expose=[6379])
    services["db"] = service(
        _POSTGRES, "db:/data", "./passwd:/etc/passwd:ro", user="70", expose=[5432]
    )
    app = App(site, directory)
    app.timeout_s = 1200
    app.write("app.py", Path(__file__).with_name("order_system.py").read_text())
    app.write("passwd", "postgres:x:70:70::/data:/bin/sh\n")
    app.write("nomadpy-chaos.yaml", OPTIONS)
    app.define(services, volumes={"receipts": {}, "db": {}})
    return app
