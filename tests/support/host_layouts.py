"""Deploy, update and remove a job on a `cluster init` host with a given layout: `python -m tests.support.host_layouts NAME`."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import end_processes_of, is_alive, processes_of
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.private_host import private_host

_LOOP = "truncate -s 4G image; mkfs.{} -q image; mkdir data; mount -o loop image data"
_NOEXEC = "mount -o remount,bind,noexec,nosuid,nodev data"
LAYOUTS = {
    "bind-mount": "mkdir disk data; mount --bind disk data",
    "symlink": "mkdir disk; ln -s disk data",
    "xfs": _LOOP.format("xfs"),
    "btrfs": _LOOP.format("btrfs") + "; btrfs subvolume create data/alloc",
    "noexec": f"mkdir data; mount --bind data data; {_NOEXEC}",
    "umask": "true",
    "symlink-bind-noexec-umask": f"mkdir disk mnt; mount --bind disk mnt; ln -s mnt data; {_NOEXEC}",
}
VOLUME = """
type      = "host"
name      = "data"
plugin_id = "mkdir"
parameters {
  uid = 65534
}
capability {
  access_mode     = "single-node-single-writer"
  attachment_mode = "file-system"
}
"""
DRIVERS = ("docker", "exec", "raw_exec")
SCRIPT = (
    "cd $NOMAD_TASK_DIR; cat /etc/hosts /etc/resolv.conf $NOMAD_SECRETS_DIR/key >/dev/null;"
    " [ $NOMAD_TASK_NAME = raw_exec ] || ! echo > /alloc/logs/forged || exit 1;"
    " while echo $NOMAD_TASK_NAME $(cat conf/version) >> data/log; do sleep 0.2; done"
)


def job(version):
    tasks = [
        {
            "Name": driver,
            "Driver": driver,
            "User": "nobody",
            "KillSignal": "SIGKILL",
            "Config": {"command": "/bin/sh", "args": ["-ec", SCRIPT]}
            | ({"image": IMAGE, "volumes": ["local/conf:/conf"]} if driver == "docker" else {}),
            "Resources": {"CPU": 50, "MemoryMB": 64},
            "VolumeMounts": [{"Volume": "data", "Destination": "${NOMAD_TASK_DIR}/data"}],
            "Templates": [
                {"EmbeddedTmpl": version, "DestPath": path}
                for path in ("local/conf/version", "secrets/key")
            ],
        }
        for driver in DRIVERS
    ]
    volume = {"Type": "host", "Source": "data", "AccessMode": "single-node-single-writer"}
    group = {
        "Name": "app",
        "Networks": [{"Mode": "bridge"}],
        "Volumes": {"data": volume},
        "Tasks": tasks,
    }
    return json.dumps({"Job": {"ID": "app", "TaskGroups": [group]}})


def shell(script, stdin=""):
    prelude = f'nomadpy() {{ {sys.executable} -m nomadpy "$@"; }}; [ ! -f data/config/admin.env ] || . data/config/admin.env'
    result = subprocess.run(
        ["bash", "-ec", f"{prelude}; {script}"],
        input=stdin,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
    return result.stdout


def stop_agent(root):
    for pid in processes_of(root):
        with contextlib.suppress(psutil.NoSuchProcess):
            if "agent" in psutil.Process(pid).cmdline():
                os.kill(pid, signal.SIGTERM)
                until(lambda pid=pid: not is_alive(pid), seconds=60, what="the agent to exit")


def restart_agent(root):
    stop_agent(root)
    shell(f"nomadpy agent -config {root}/data/config >>agent.log 2>&1 &")
    until(lambda: " ready" in shell("nomadpy node status || true"), seconds=90, what="the node")


def expect_writers(log, version):
    expected = {f"{driver} {version}" for driver in DRIVERS}
    try:
        until(
            lambda: log.exists() and set(log.read_text().splitlines()[-15:]) == expected,
            seconds=90,
            what=f"every task to write {version}",
        )
    except TimeoutError:
        print(shell("nomadpy job status app; tail data/alloc/*/alloc/logs/* agent.log"))
        raise


def check(name, root):
    shell(LAYOUTS[name])
    if "umask" in name:
        os.umask(0o077)
    shell(f"nomadpy cluster init -no-service -bind 127.0.0.1 -data-dir {root}/data")
    Path("data/config/raw.hcl").write_text('plugin "raw_exec" {\nconfig {\nenabled = true\n}\n}\n')
    restart_agent(root)
    assert ("noexec" in Path("agent.log").read_text()) == ("noexec" in name)
    shell("nomadpy volume create -", VOLUME)
    log = Path(shell("nomadpy volume status -t '{{.HostPath}}' data").strip(), "log")
    shell("nomadpy job run -detach -json -", job("v1"))
    expect_writers(log, "v1")
    restart_agent(root)
    shell("nomadpy job run -detach -json -", job("v2"))
    expect_writers(log, "v2")
    for alloc in json.loads(shell("nomadpy job allocs -json app")):
        assert not any(
            state["Restarts"] or state["Failed"] for state in alloc["TaskStates"].values()
        )
    stop_agent(root)
    shell(f"nomadpy node cleanup -force -config {root}/data/config")
    versions = log.read_text().split()[1::2]
    assert versions == sorted(versions), "two allocations wrote to the volume at the same time"
    assert versions[0] == "v1"
    table = Path("/proc/self/mounts").read_text().splitlines()
    assert [line for line in table if str(root) in line and "/alloc/" in line] == []
    assert processes_of((root / "data").resolve()) == []


def main(name):
    os.umask(0o022)
    with private_host() as root, contextlib.ExitStack() as stack:
        docker = PrivateDocker()
        stack.callback(docker.remove)
        docker.start()
        import_image(docker.socket)
        os.environ["DOCKER_HOST"] = docker.endpoint
        stack.callback(end_processes_of, root)
        with contextlib.chdir(root):
            check(name, root)


if __name__ == "__main__":
    main(sys.argv[1])
