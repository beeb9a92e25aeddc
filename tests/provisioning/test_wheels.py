"""The real uv and pip install from a directory that stands in for a package index."""

import hashlib
import os
import shutil
import sys
import zipfile
from pathlib import Path

import pytest

from nomadpy.provisioning.host import interpreter, versions, wheels
from nomadpy.provisioning.host.process import HostError


def publish(index, name, files):
    """Write a wheel, and return its line of a requirements file."""
    path, info = index / f"{name}-1-py3-none-any.whl", f"{name}-1.dist-info"
    files = files | {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    with zipfile.ZipFile(path, "w") as wheel:
        for file, content in files.items():
            wheel.writestr(file, content)
        wheel.writestr(f"{info}/RECORD", "".join(f"{file},,\n" for file in files))
    return f"{name}==1 \\\n    --hash=sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}\n"


@pytest.fixture
def requirements(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("PIP_NO_INDEX", "true")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    versions.create_environment(tmp_path / "env")
    uv = Path(shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}"))
    installer = publish(tmp_path, "uv", {"uv-1.data/scripts/uv": uv.read_bytes()})
    return installer + publish(tmp_path, "sample", {"sample.py": ""})


@pytest.mark.slow
@pytest.mark.parametrize("is_offline", [False, True])
@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_packages_are_installed_and_compiled_with_or_without_uv(
    tmp_path, requirements, installer, is_offline
):
    if installer == "pip":
        next(tmp_path.glob("uv-*.whl")).write_text("damaged")
    wheels.install(
        print, tmp_path / "env", requirements, offline_dir=tmp_path if is_offline else None
    )
    (site,) = tmp_path.glob("env/lib/*/site-packages")
    assert (site / "sample-1.dist-info/INSTALLER").read_text().strip() == installer
    assert any(site.glob("__pycache__/sample.*.pyc"))
    assert {p.name for p in versions.distributions(tmp_path / "env")} == {"pip", "sample"}


@pytest.mark.slow
def test_a_dependency_with_another_hash_is_rejected(tmp_path, requirements):
    publish(tmp_path, "sample", {"sample.py": "changed = True"})
    with pytest.raises(HostError, match="DO NOT MATCH THE HASHES"):
        wheels.install(print, tmp_path / "env", requirements)


def test_uv_gets_pips_index_and_no_setting_is_dropped():
    config = ":env:.index-url='https://me:secret@b.example'\nglobal.index-url='https://a.example'\n"
    flags, variables = wheels.uv_settings(config)
    assert (flags, variables["UV_INDEX_URL"]) == ([], "https://me:secret@b.example")
    with pytest.raises(HostError, match=r"configured with proxy$"):
        wheels.uv_settings(f"{config}global.proxy='http://proxy.example'\n")


@pytest.mark.slow
def test_a_rebuild_keeps_plugins_replaces_compiled_packages_and_can_be_retried(
    tmp_path, requirements
):
    environment = tmp_path / "env"
    old = next(environment.glob("lib/*")).rename(environment / "lib/python3.10") / "site-packages"
    for file, text in {
        "nomadpy/__main__.py": "import plugin, sample",
        "nomadpy/requirements.txt": requirements,
        "plugin.py": "",
        "sample.py": "raise ImportError",
        "sample-1.dist-info/METADATA": "Name: sample\nVersion: 1\n",
        "sample-1.dist-info/WHEEL": "Tag: cp310-cp310-linux_x86_64\n",
        "sample-1.dist-info/RECORD": "sample.py,,\n",
    }.items():
        (old / file).parent.mkdir(exist_ok=True)
        (old / file).write_text(text)
    versions.point(environment / "bin/python", tmp_path / "removed")
    next(tmp_path.glob("sample-*.whl")).rename(tmp_path / "hidden")
    with pytest.raises(SystemExit, match="nomadpy cluster repair"):
        interpreter.before_start(environment)
    assert interpreter.is_broken(environment)
    (tmp_path / "hidden").rename(tmp_path / "sample-1-py3-none-any.whl")
    interpreter.before_start(environment)
    assert not interpreter.is_broken(environment)
    assert not interpreter.is_outdated(environment)
    assert (old / "sample.py").read_text() == "raise ImportError"
