"""The shell, pip and the archives handle small layers here. tests/drill/test_runtime.py installs the real ones."""

import hashlib
import io
import os
import platform
import re
import subprocess
import sys
import tarfile
import zipfile
from compression import zstd
from pathlib import Path

import pip
import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.host import layers
from nomadpy.provisioning.host.process import HostError
from nomadpy.provisioning.software import archives, runtime
from nomadpy.provisioning.software.locks import MACHINES, policies_layer, python_layer
from nomadpy.provisioning.ssh import unpack_script
from tests.support.locked_interpreter import payload_span


def conda_package(channel, name, content):
    """Write a package with one file, and return its line of a lock."""
    payload = io.BytesIO()
    with tarfile.open(fileobj=payload, mode="w:zst") as files:
        (member := tarfile.TarInfo(f"lib/{name}")).size = len(content)
        files.addfile(member, io.BytesIO(content))
    with zipfile.ZipFile(channel / f"{name}.conda", "w") as package:
        package.writestr("metadata.json", '{"conda_pkg_format_version": 2}')
        package.writestr(f"info-{name}.tar.zst", zstd.compress(bytes(1024)))
        package.writestr(f"pkg-{name}.tar.zst", payload.getvalue())
    data = (channel / f"{name}.conda").read_bytes()
    return "{}.conda {} {} {}\n".format(name, hashlib.sha256(data).hexdigest(), *payload_span(data))


def unpack(*arguments, stdin=b""):
    command = ["sh", "-c", f'{unpack_script()}\nunpack "$@"', "sh", *arguments]
    return subprocess.run(command, input=stdin, capture_output=True)


def contents(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


@pytest.mark.needs_root
def test_packages_replace_a_directory_only_if_every_hash_matches(tmp_path):
    lock = conda_package(tmp_path, "a", b"1") + conda_package(tmp_path, "b", b"2")
    arguments = tmp_path / "runtimes/python", f"{tmp_path.as_uri()}/", lock
    expected = {"python/lib/a": b"1", "python/lib/b": b"2"}
    assert unpack(*arguments).returncode == 0
    assert contents(tmp_path / "runtimes") == expected

    conda_package(tmp_path, "b", b"tampered")
    result = unpack(*arguments)
    assert (result.returncode, result.stderr) == (
        1,
        b"b.conda does not have the locked SHA-256 hash.\n",
    )
    assert contents(tmp_path / "runtimes") == expected


def test_a_truncated_archive_installs_nothing(tmp_path):
    (source := tmp_path / "source").mkdir(mode=0o700)
    (source / "data").write_bytes(os.urandom(100_000))
    archives.write(source, tmp_path / "archive")
    archive, target = archives.read(tmp_path / "archive"), tmp_path / "runtimes/layer"
    assert unpack(target, stdin=archive[:-4]).returncode
    assert contents(target.parent) == {}
    assert unpack(target, stdin=archive).returncode == 0
    assert contents(target) == contents(source)
    assert target.stat().st_mode & 0o777 == 0o755


def test_this_machine_checks_the_hashes_of_the_packages_too(tmp_path, monkeypatch):
    monkeypatch.setenv("NOMADPY_CONDA_CHANNEL", tmp_path.as_uri())
    layer = layers.Layer("python", "x86_64", "", conda_package(tmp_path, "a", b"1"))
    conda_package(tmp_path, "a", b"tampered")
    with pytest.raises(CliError, match="does not have the locked SHA-256 hash"):
        runtime.build(print, [layer], tmp_path)
    (tmp_path / "a.conda").unlink()
    with pytest.raises(CliError, match=r"Cannot download a\.conda"):
        runtime.build(print, [layer], tmp_path)


def publish(index, source):
    """Write a wheel, and return its line of a requirements file."""
    path, info = index / "sample-1-py3-none-any.whl", "sample-1.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr("sample.py", source)
        wheel.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: sample\nVersion: 1\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr(f"{info}/RECORD", "")
    return f"sample==1 --hash=sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}\n"


@pytest.mark.slow
def test_a_layer_is_complete_only_with_the_locked_libraries_and_their_bytecode(tmp_path):
    layer, base = layers.Layer("extra", "aarch64", publish(tmp_path, "")), tmp_path / "python"
    (base / layers.SITE).mkdir(parents=True)
    (base / layers.SITE / "pip").symlink_to(Path(pip.__file__).parent)

    def fill():
        layers.fill(print, layer, base, Path(sys.executable), advice="", wheels=tmp_path)

    original = (tmp_path / "sample-1-py3-none-any.whl").read_bytes()
    publish(tmp_path, "changed = True")
    with pytest.raises(HostError, match="DO NOT MATCH THE HASHES"):
        fill()
    assert not (tmp_path / "extra" / layers.COMPLETE).exists()
    (tmp_path / "sample-1-py3-none-any.whl").write_bytes(original)
    fill()
    assert (tmp_path / "extra" / layers.COMPLETE).exists()
    assert any((tmp_path / "extra" / layers.SITE).glob("__pycache__/sample.*.pyc"))


@pytest.mark.parametrize("machine", MACHINES)
def test_no_runtime_needs_a_compiler_or_has_the_policy_library(machine):
    assert not python_layer(machine).needs_compiler
    assert "common-expression-language" not in python_layer(machine).requirements
    assert "common-expression-language" in policies_layer(machine).requirements


@pytest.mark.parametrize(
    ("machine", "is_server", "may_compile", "has_policies"),
    [
        ("x86_64", True, False, True),
        ("x86_64", False, True, False),
        ("aarch64", True, False, False),
        ("aarch64", True, True, True),
        ("aarch64", False, True, False),
    ],
)
def test_only_servers_get_the_policy_library_and_it_is_compiled_only_on_request(
    machine, is_server, may_compile, has_policies
):
    chosen = runtime.layers_for(machine, is_server=is_server, may_compile=may_compile)
    assert (policies_layer(machine) in chosen) == has_policies


def test_what_cannot_be_installed_is_rejected_with_the_next_step(tmp_path, monkeypatch):
    with pytest.raises(CliError, match="no runtime for riscv64"):
        python_layer("riscv64")
    with pytest.raises(CliError, match=r"has no runtime and no wheels .* cluster download"):
        runtime.Runtime(str(tmp_path))
    with (tmp_path / python_layer("x86_64").archive).open("w") as file:
        file.truncate((archives.MAX_MB << 20) + 1)
    source = runtime.Runtime(str(tmp_path))
    with pytest.raises(CliError, match="is larger than 300 MiB"):
        source.archive(python_layer("x86_64"), print)
    with pytest.raises(CliError, match=r"lacks python-aarch64-.* with -arch=aarch64\.$"):
        source.archive(python_layer("aarch64"), print)
    monkeypatch.setattr(platform, "machine", lambda: "arm64")
    with pytest.raises(CliError, match="has to be compiled for aarch64"):
        runtime.build(print, [python_layer("aarch64"), policies_layer("aarch64")], tmp_path)


def test_the_runtime_keeps_the_aws_services_that_the_source_calls():
    root = Path(layers.__file__).parents[3]
    sources = [*root.glob("nomadpy/**/*.py"), *root.glob("agent/**/*.py")]
    pattern = re.compile(r'create_client\(\s*"([\w-]+)"')
    called = {name for path in sources for name in pattern.findall(path.read_text())}
    assert {"s3"} <= called <= set(layers._AWS_SERVICES)
