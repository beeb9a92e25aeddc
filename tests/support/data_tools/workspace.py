"""A tool's programs, files and image. Their paths are the same on every machine, so recordings hold no local ones."""

import shutil
import subprocess
import sysconfig
from pathlib import Path

from tests.compare.agent import NODE_IP, until
from tests.support.data_tools.cluster import MANUAL

VENV = Path("/run/venv")
HOME = Path("/run/app")
_ENVIRONMENT = {
    "PATH": f"{VENV}/bin:/usr/bin:/bin",
    "HOME": str(HOME),
    "LANG": "C.UTF-8",
    "TOOL_HOST": NODE_IP,
    # Telemetry is off, and the sandbox has no route out.
    "DO_NOT_TRACK": "1",
    "SCARF_ANALYTICS": "false",
    "DAGSTER_DISABLE_TELEMETRY": "1",
    "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
    "PREFECT_CLOUD_ENABLE_ORCHESTRATION_TELEMETRY": "false",
}
_LIBRARIES = "ld-*.so.* libc.so.* libm.so.* libdl.so.* librt.so.* libutil.so.* libpthread.so.* libresolv.so.* libstdc++.so.* libgcc_s.so.*"


def wait(condition, what):
    """Like `until`, with enough time for these tools to start on a busy machine."""
    return until(condition, what, 300, every_s=1.5)


def image_root():
    """Return a new directory with a shell, as the base of an image."""
    root = Path("/run/image")
    for directory in ("bin", "etc", "tmp"):
        (root / directory).mkdir(parents=True)
    shutil.copy(shutil.which("busybox"), root / "bin")
    for applet in ("sh", "dirname", "realpath", "sleep", "uname"):
        (root / "bin" / applet).symlink_to("busybox")
    (root / "etc/passwd").write_text("root:x:0:0::/tmp:/bin/sh\n")
    return root


def import_files(name, root, host_paths, changes):
    """Create an image. changes: Dockerfile instructions."""
    tar = [
        "tar",
        "c",
        "-C",
        root,
        ".",
        *(f for p in host_paths for f in ("-C/", p.relative_to("/"))),
    ]
    flags = [f"--change={change}" for change in changes]
    with subprocess.Popen(tar, stdout=subprocess.PIPE) as archive:
        subprocess.run(["docker", "import", *flags, "-", name], stdin=archive.stdout, check=True)


class Workspace:
    """env: the environment of the tool's programs, which exit with the sandbox."""

    def __init__(self, venv, env, admin):
        self.env, self._admin, self._venv = _ENVIRONMENT | env, admin, Path(venv)
        VENV.mkdir()
        subprocess.run(["mount", "--bind", venv, VENV], check=True)
        shutil.copytree(Path(__file__).with_name("apps"), HOME)
        for name in filter(None, MANUAL):
            (HOME / name).write_text(MANUAL[name])

    def start(self, command):
        return subprocess.Popen(
            ["sh", "-ec", command], cwd=HOME, env=self.env, stdin=subprocess.DEVNULL
        )

    def run(self, command):
        assert self.start(command).wait(600) == 0, command

    def build_image(self, name, command="sh"):
        """Import the virtual environment and the app as an image. The app is also in /app."""
        root = image_root()
        (root / "app").symlink_to(HOME)
        system = Path("/lib", sysconfig.get_config_var("MULTIARCH"))
        paths = [path for pattern in _LIBRARIES.split() for path in system.glob(pattern)]
        paths += [*Path("/").glob("lib*/ld-*.so.*"), *HOME.glob("*.py")]
        changes = [f"ENV {key}={value}" for key, value in _ENVIRONMENT.items()]
        import_files(name, root, paths, [*changes, f"WORKDIR {HOME}", f"CMD exec {command}"])
        # Importing 30,000 files takes minutes, so link them into the image's only layer.
        inspect = ["docker", "inspect", "--format={{.GraphDriver.Data.UpperDir}}", name]
        layer = Path(subprocess.check_output(inspect, text=True).strip())
        assert layer.is_dir(), "these tests need Docker's overlay2 storage driver"
        python = (VENV / "bin/python").resolve().parents[1]
        for source, path in ((self._venv, VENV), (python, python)):
            target = layer / path.relative_to("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            flags = "-al" if source.stat().st_dev == layer.stat().st_dev else "-a"
            subprocess.run(["cp", flags, source, target], check=True)

    def wait_until_idle(self):
        """Wait until the tool has left nothing running or waiting on the cluster."""

        def is_idle():
            jobs = self._admin("GET", "/v1/jobs?namespace=*")
            allocs = self._admin("GET", "/v1/allocations?namespace=*")
            return all(job["Status"] == "dead" for job in jobs if job["ID"] != "dagster") and all(
                alloc["ClientStatus"] in ("complete", "failed") for alloc in allocs
            )

        wait(is_idle, "all jobs to finish")
