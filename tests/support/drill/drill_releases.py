"""Package a version of nomadpy for the drill's hosts: a wheel, and a virtual environment that has it installed.

The wheel declares no dependencies, so that `pip install` needs no index. Hosts use those of the test environment.
"""

import compileall
import importlib.util
import py_compile
import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

from nomadpy import __version__
from tests.support.upgrade.joined_cluster import CHECKOUT, release

PREVIOUS = "8cf0ff64"
PREVIOUS_VERSION = f"0.5.0+g{PREVIOUS}"
SITE_PACKAGES = Path(sysconfig.get_path("purelib"))
DEPENDENCIES = "/opt/dependencies"
"""Where hosts mount SITE_PACKAGES, whose parent directories the service's user may not be able to read."""

_SCRIPT = "#!/opt/nomadpy/bin/python\nfrom nomadpy.cli.main import main\nraise SystemExit(main())\n"
_INSTALL = """
set -e
cp -a /srv/release/nomadpy /opt
ln -s /opt/nomadpy/bin/nomadpy /usr/local/bin/nomadpy
printf '[global]\\ndisable-pip-version-check = true\\ncompile = false\\n' >/etc/pip.conf
sync -f /
"""
_IMPORTS = """
import nomadpy.daemon.setup.client_setup, nomadpy.daemon.process, nomadpy.daemon.setup.server_setup
import botocore.session, pip._internal.commands.install
"""


class Release:
    """The commit PREVIOUS, or the working tree."""

    def __init__(self, directory, commit=None):
        self.version = PREVIOUS_VERSION if commit else __version__
        self._opt, self.wheels = directory / "opt", directory / "wheels"
        environment = self._opt / "nomadpy"
        venv.create(environment, symlinks=True)
        (site,) = environment.glob("lib/python*/site-packages")
        source = release(commit, directory / "source") if commit else CHECKOUT
        unwanted = shutil.ignore_patterns("__pycache__", "node_modules")
        shutil.copytree(source / "nomadpy", site / "nomadpy", ignore=unwanted)
        # Compile once instead of on every host. Installation changes timestamps, so they cannot validate the result.
        unchecked = py_compile.PycInvalidationMode.UNCHECKED_HASH
        assert compileall.compile_dir(site, quiet=1, invalidation_mode=unchecked)
        self._build_wheel(site)
        _link_dependencies(site)
        (environment / "bin/nomadpy").write_text(_SCRIPT)
        (environment / "bin/nomadpy").chmod(0o755)

    def add_host(self, lab, name, **options):
        """Return a new host on which this release is installed by hand, and no agent runs yet."""
        mounts = {"/srv/release": self._opt, DEPENDENCIES: SITE_PACKAGES}
        if sys.base_prefix != "/usr":
            mounts[sys.base_prefix] = Path(sys.base_prefix)
        host = lab.add(name, read_only=mounts, **options)
        host.run(_INSTALL)
        return host

    def _build_wheel(self, site):
        info = site / f"nomadpy-{self.version}.dist-info"
        info.mkdir()
        for name, text in {
            "METADATA": f"Metadata-Version: 2.1\nName: nomadpy\nVersion: {self.version}\n",
            "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            "entry_points.txt": "[console_scripts]\nnomadpy = nomadpy.cli.main:main\n",
            "RECORD": "",
        }.items():
            (info / name).write_text(text)
        files = [path.relative_to(site) for path in site.rglob("*") if path.is_file()]
        (info / "RECORD").write_text("".join(f"{file},,\n" for file in files))
        self.wheels.mkdir()
        name = f"nomadpy-{self.version}-py3-none-any.whl"
        with zipfile.ZipFile(self.wheels / name, "w") as wheel:
            for file in files:
                wheel.write(site / file, file)


def _link_dependencies(site):
    # The runbooks use pip, which an environment that uv created does not have.
    if importlib.util.find_spec("pip") is None:
        subprocess.run([sys.executable, "-m", "ensurepip"], check=True)
    # Hosts cannot write bytecode there. Without it, an agent takes several times longer to start.
    subprocess.run([sys.executable, "-E", "-c", _IMPORTS], check=True)
    for path in SITE_PACKAGES.iterdir():
        if "nomadpy" not in path.name and path.suffix != ".pth":
            (site / path.name).symlink_to(f"{DEPENDENCIES}/{path.name}")
