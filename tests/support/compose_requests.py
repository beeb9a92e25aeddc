"""Compare the containers that Docker Compose and nomadpy request from Docker. Nothing is pulled or run.

`python -m tests.support.compose_requests COMPOSE DIRECTORY...` prints the differences for each project.
"""

import json
import os
import socketserver
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import TaskConfig, TaskPaths, TaskVolume
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.policy import DockerPolicy, VolumesPolicy
from nomadpy.importers.model import slug
from nomadpy.importers.registry import convert
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.node import Node
from nomadpy.stacks.building.data_images import DataImages
from nomadpy.stacks.building.sources import Sources
from tests.support.import_samples import Imported

PATHS = TaskPaths(
    alloc="/a/alloc", task="/a/t", local="/a/t/local", secrets="/a/t/secrets", logs="/a/alloc/logs"
)
POLICY = DockerPolicy(
    allow_privileged=True, allow_caps=["all"], volumes=VolumesPolicy(enabled=True)
)
SETTINGS = "Cmd Entrypoint User WorkingDir Tty OpenStdin StopSignal".split()
HOST_SETTINGS = """Memory MemoryReservation MemorySwap NanoCpus CpuQuota CpusetCpus PidsLimit ShmSize Init Privileged
ReadonlyRootfs Sysctls GroupAdd SecurityOpt Devices PidMode IpcMode OomScoreAdj""".split()


class _Docker(BaseHTTPRequestHandler):
    """A daemon that has every image, and only remembers what it is asked to create."""

    def respond(self):
        path, status, created = self.path.partition("?")[0], 200, self.server.created
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        reply = {"Id": "sha256:" + "0" * 64, "ApiVersion": "1.47", "Config": {}}
        reply |= {"Os": "linux", "OSType": "linux", "Architecture": "amd64"}
        if path.endswith("/containers/create"):
            created[name := body["Labels"]["com.docker.compose.service"]] = body
            reply = {"Id": name.ljust(64, "~")}
        elif path.endswith(("/containers/json", "/networks")):
            reply = []
        elif "/containers/" in path:
            name = path.split("/")[-2]
            reply = {
                "Id": name,
                "Name": f"/{name}",
                "Config": created[name.rstrip("~")],
                "NetworkSettings": {},
            }
        elif self.command == "GET" and ("/networks/" in path or "/volumes/" in path):
            status = 404
        self.send_response(status)
        self.send_header("Api-Version", "1.47")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(json.dumps(reply).encode())

    do_GET = do_HEAD = do_POST = do_PUT = respond  # noqa: N815

    def log_message(self, *_):
        pass


def from_compose(program, directory):
    """Return a summary of each service's request. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory() as home:
        socketserver.ThreadingUnixStreamServer.request_queue_size = 128
        with socketserver.ThreadingUnixStreamServer(f"{home}/socket", _Docker) as server:
            server.created = {}
            threading.Thread(target=server.serve_forever, args=[0.01]).start()
            command = [program, "-p", "s", "create", "--no-build", "--pull=never"]
            env = {"DOCKER_HOST": f"unix://{home}/socket", "HOME": home}
            try:
                subprocess.run(
                    command, cwd=directory, env=env, check=True, capture_output=True, timeout=120
                )
            finally:
                server.shutdown()
    return {slug(name): summary(body) for name, body in server.created.items()}


def converted(directory):
    """Import a project as its first `up` does."""
    inputs = Sources(paths=[os.path.join(directory, "compose.yaml")], name="s").inputs()
    images = DataImages(None, "default")
    images.dry_run, inputs.compose_semantics, inputs.environment = True, True, {}
    inputs.storage = lambda _: StackStorage(uploader=images)
    return Imported(*convert("compose", inputs))


def from_nomadpy(result):
    """Return the same for an import, after a node's interpolation."""
    jobs = map(result.job, range(len(result.stack.jobs)))
    return {
        task.name: summary(_request(job, task)) for job in jobs for task in job.task_groups[0].tasks
    }


def _request(job, task):
    [group] = job.task_groups
    alloc = Allocation(id="a", name="a[0]", job=job, task_group=group.name)
    env = task_env.build(alloc, task, Node(), PATHS, region="global", extra={})
    config = env.resolve_all(task.config)
    volumes = [
        TaskVolume(
            name="v",
            path="/v",
            target=env.resolve(mount.destination),
            read_only=bool(mount.read_only),
        )
        for mount in task.volume_mounts or ()
    ]
    names = dict.fromkeys(["id", "alloc_id", "task", "namespace", "job_id", "group"], "a")
    started = TaskConfig(
        **names,
        config=config,
        env=env.variables,
        user=env.resolve(task.user),
        paths=PATHS,
        volumes=volumes,
    )
    body = container_spec(started, POLICY, image="i").body | {"StopSignal": task.kill_signal}
    # The scheduler and the driver add these outside `container_spec`.
    host = body["HostConfig"]
    host["Binds"] = host["Binds"][3:] + [
        f":{row['target']}:ro" for row in config.get("image_mount", ())
    ]
    host["Binds"] += [f":{target}" for target in config.get("writable_copies", ())]
    host["MemoryReservation"] = task.resources.memory_mb << 20
    host["Memory"] = host["MemorySwap"] = (
        config.get("memory_hard_limit", task.resources.memory_mb) << 20
    )
    for check in (check for service in group.services or () for check in service.checks or ()):
        if check.task_name == task.name:
            body["Healthcheck"] = {
                "Test": ["CMD", *env.resolve_all([check.command, *(check.args or ())])]
            }
    return body


def summary(body):
    """Flatten a create request into the settings that are set."""
    host = body["HostConfig"]
    flat = {key: body.get(key) for key in SETTINGS} | {key: host.get(key) for key in HOST_SETTINGS}
    flat["Entrypoint"] = [""] if flat["Entrypoint"] == [] else flat["Entrypoint"]
    flat["Ulimits"] = sorted(host.get("Ulimits") or (), key=lambda limit: limit["Name"])
    kind, *words = (body.get("Healthcheck") or {}).get("Test") or [""]
    flat["Healthcheck"] = ["/bin/sh", "-c", *words] if kind == "CMD-SHELL" else words
    for entry in body.get("Env") or ():
        if "=" in entry and not entry.startswith("NOMAD_"):
            flat[f"env {entry.partition('=')[0]}"] = entry
    mounts = [f"{bind}:".split(":")[1:3] for bind in host.get("Binds") or ()]
    mounts += [
        (row["Target"], "ro" if row.get("ReadOnly") else "") for row in host.get("Mounts") or ()
    ]
    for target, options in [*mounts, *(host.get("Tmpfs") or {}).items()]:
        flat[f"mount {os.path.normpath(target)}"] = "ro" if "ro" in options.split(",") else "rw"
    return {key: value for key, value in flat.items() if value}


def differences(expected, actual):
    """Return (service, setting, Compose's value, ours), except for the default memory limit."""
    return [
        (name, key, theirs.get(key), ours.get(key))
        for name in sorted(expected | actual)
        for theirs, ours in [(expected.get(name, {}), actual.get(name, {}))]
        for key in sorted(theirs | ours)
        if theirs.get(key) != ours.get(key) and (key in theirs or not key.startswith("Memory"))
    ]


if __name__ == "__main__":
    for project in map(Path, sys.argv[2:]):
        for row in differences(
            from_compose(sys.argv[1], project), from_nomadpy(converted(project))
        ):
            print(project.name, *map(repr, row))
