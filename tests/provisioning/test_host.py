"""The host's operations, in a temporary directory. tests/drill/test_over_ssh.py runs them on real hosts."""

import contextlib
import hashlib
import itertools
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from nomadpy.provisioning.host import agent, layers, packages, switch, versions
from nomadpy.provisioning.host.process import HostError
from tests.support.cli.faking import fake_agent


@pytest.fixture
def root(tmp_path, monkeypatch):
    for module in (agent, layers, packages, switch, versions):
        for name, value in list(vars(module).items()):
            if isinstance(value, Path):
                monkeypatch.setattr(module, name, tmp_path / value.relative_to("/"))
    agent.UNIT.parent.mkdir(parents=True)
    return versions.ROOT


def environment(path):
    (path / "bin").mkdir(parents=True)
    (path / "bin/python").symlink_to("/usr/bin/python3")
    (path / "bin/nomadpy").touch()
    (path / "pyvenv.cfg").touch()
    return path


@pytest.mark.parametrize(
    "program", ["{root}/bin/python3 -m nomadpy", "{root}/bin/python -m nomadpy", "{link}"]
)
@pytest.mark.parametrize("file", ["nomadpy.service", "nomadpy.service.d/override.conf"])
def test_a_manual_installation_is_found_through_its_unit(root, program, file):
    versions.point(versions.COMMAND, environment(root) / "bin/nomadpy")
    agent.UNIT.write_text("ExecStart=/elsewhere/nomadpy agent -config /overridden\n")
    unit = agent.UNIT.parent / file
    unit.parent.mkdir(exist_ok=True)
    start = program.format(root=root, link=versions.COMMAND)
    unit.write_text(
        f"ExecStart=\nExecStart={start} agent -config '/a b%%' \\\n  -config=/c\nUser=x\n"
    )
    assert agent.service() == (unit, root, ["/a b%", "/c"])


def test_a_unit_that_runs_a_wrapper_is_rejected(root):
    agent.UNIT.write_text("ExecStart=/bin/sh /start.sh\n")
    with pytest.raises(HostError, match="manage this host by hand"):
        agent.service()


def test_an_upgrade_does_not_drop_a_driver_plugin(root):
    info = environment(root) / "lib/python3.11/site-packages/countdown-1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: countdown\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[nomadpy.drivers]\ncountdown = a:B\n")
    agent.UNIT.write_text(f"ExecStart={root}/bin/nomadpy agent -config /c\n")
    with pytest.raises(HostError, match="lacks these plugins: countdown"):
        switch.validate(print, str(environment(root / "versions/2")), 1)


def test_a_repaired_agent_that_runs_but_fails_its_health_check_is_reported(root, monkeypatch):
    agent.UNIT.write_text(f"ExecStart={environment(root)}/bin/nomadpy agent -config /c\n")
    command = [root / "bin/python", "-uc", "print(); open(0).read()"]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
        fake_agent({"GET /v1/agent/health": (500, "no leader")}, monkeypatch),
    ):
        process.stdout.readline()
        (root / "agent.lock").write_text(str(process.pid))
        facts = {"data_dir": str(root), "local_url": os.environ["NOMAD_ADDR"]}
        with pytest.raises(HostError, match=r"not healthy .* no leader"):
            switch.await_healthy(print, facts, 0)


def test_a_version_stays_while_a_process_runs_from_it(root):
    _, busy, previous, current = (environment(root / "versions" / name) for name in "1234")
    versions.point(versions.FALLBACK, previous)
    versions.select(current)
    command = [busy / "bin/python", "-uc", "print(); open(0).read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        switch.confirm(print)
        assert sorted(versions.VERSIONS.iterdir()) == [busy, previous, current]
    switch.confirm(print)
    assert sorted(versions.VERSIONS.iterdir()) == [previous, current]


def test_a_layer_stays_while_a_version_needs_it(root):
    for number, name in enumerate(("old", "shared", "shared")):
        (site := environment(root / f"versions/{number}") / layers.SITE).mkdir(parents=True)
        (layer := layers.RUNTIMES / name / layers.SITE).mkdir(parents=True, exist_ok=True)
        (site / "nomadpy-python.pth").write_text(f"{layer}\n")
    versions.select(root / "versions/2")
    versions.prune(print)
    assert [path.name for path in layers.RUNTIMES.iterdir()] == ["shared"]
    versions.uninstall(print)
    assert not root.exists()


def test_uninstalling_keeps_the_operators_files(root):
    versions.select(environment(root / "versions/1"))
    (root / "device_plugin.py").touch()
    versions.uninstall(print)
    assert list(root.iterdir()) == [root / "device_plugin.py"]
    assert not versions.COMMAND.is_symlink()


class PowerCut(BaseException):
    pass


def test_uninstalling_finishes_wherever_it_was_cut(root, tmp_path, monkeypatch):
    data = tmp_path / "data"
    facts = {"identity_paths": [str(data / "raft")], "data_dir": str(data)}
    monkeypatch.setattr(agent, "run", lambda *_, **__: json.dumps(facts))
    monkeypatch.setattr(versions, "_references", list)
    monkeypatch.setattr(agent, "stream", lambda *_, **__: None)

    def cut_after(count, patch):
        calls = itertools.count()
        for name in ("replace", "unlink", "rmdir", "fsync"):

            def call(*arguments, real=getattr(os, name), **options):  # noqa: B008
                if next(calls) == count:
                    raise PowerCut
                real(*arguments, **options)

            patch.setattr(os, name, call)

    def uninstall():
        if described := agent.inspect(print, "")["agent"]:
            agent.uninstall(print, described)

    for count in itertools.count():
        (data / "raft").mkdir(parents=True)
        (data / "nomadpy.hcl").touch()
        versions.select(environment(root / "versions/1"))
        agent.UNIT.write_text(f"ExecStart={versions.PROGRAM} agent -config {data}\n")
        with monkeypatch.context() as patch, contextlib.suppress(PowerCut):
            cut_after(count, patch)
            uninstall()
            break
        uninstall()
        assert len(list(data.glob("*.removed-*"))) == 2
        assert not root.exists()
        assert not agent.inspect(print, "")["is_partly_removed"]
        shutil.rmtree(data)
    assert count > 15


def private_apt(directory, monkeypatch, available, installed=""):
    """Point the real apt-get and dpkg at a repository, package database and root of their own."""
    for name in (
        "etc/apt/apt.conf.d",
        "etc/apt/preferences.d",
        "var/lib/apt/lists/partial",
        "var/cache/apt/archives/partial",
        "var/lib/dpkg",
        "var/log/apt",
    ):
        (directory / name).mkdir(parents=True)
    for file, text in {
        "var/lib/dpkg/status": installed,
        "Packages": available,
        "etc/apt/sources.list": f"deb [trusted=yes] file:{directory} ./\n",
        "apt.conf": f'Dir "{directory}";\nDir::State::status "{directory}/var/lib/dpkg/status";\n',
        ".dpkg.cfg": f"root={directory}\nlog={directory}/log\nforce-script-chrootless\nforce-not-root\n",
    }.items():
        (directory / file).write_text(text)
    monkeypatch.setenv("APT_CONFIG", str(directory / "apt.conf"))
    monkeypatch.setenv("DPKG_ADMINDIR", str(directory / "var/lib/dpkg"))
    monkeypatch.setenv("HOME", str(directory))
    subprocess.run(["apt-get", "update"], check=True)


@pytest.mark.parametrize("script", ["preinst", "postinst"])
def test_packages_are_configured_after_dpkg_was_killed(root, tmp_path, monkeypatch, script):
    control = "Package: sample\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n"
    source, deb = tmp_path / "source/DEBIAN", tmp_path / "sample.deb"
    source.mkdir(parents=True)
    (source / "control").write_text(control)
    (source / script).write_text(f"#!/bin/sh\n! mkdir {tmp_path}/cut || kill -KILL $PPID\n")
    (source / script).chmod(0o755)
    subprocess.run(["dpkg-deb", "--build", source.parent, deb], check=True)
    digest = hashlib.sha256(deb.read_bytes()).hexdigest()
    location = f"Filename: ./{deb.name}\nSize: {deb.stat().st_size}\nSHA256: {digest}\n"
    private_apt(tmp_path, monkeypatch, control + location)
    monkeypatch.setattr(packages, "_CLIENT", {"sample": ("sh",)})
    with pytest.raises(HostError):
        packages.install(print, ["sample"])
    assert packages.install(print, packages.missing_for_client()) == []
    assert "install ok installed" in (tmp_path / "var/lib/dpkg/status").read_text()
    assert packages.missing_for_client() == []


def test_a_package_that_would_remove_or_upgrade_another_is_omitted(tmp_path, monkeypatch):
    """The real apt-get simulates installations on a private package database."""

    def stanza(name, version, extra):
        return f"Package: {name}\nVersion: {version}\nArchitecture: all\nFilename: ./{name}.deb\nSize: 1\n{extra}\n"

    available = {
        "plain": "",
        "rival": "Conflicts: proxy\n",
        "needy": "Depends: proxy (>= 2)\n",
        "proxy": "",
    }
    stanzas = "".join(stanza(name, 2, extra) for name, extra in available.items())
    private_apt(
        tmp_path, monkeypatch, stanzas, stanza("proxy", 1, "Status: install ok installed\n")
    )
    accepted, (rival, dependent, unknown) = packages._without_side_effects(
        ["rival", "needy", "plain", "unknown"]
    )
    assert accepted == ["plain"]
    assert "need to be removed" in rival
    assert "would replace the installed proxy" in dependent
    assert "apt-get install unknown" in unknown


def test_package_lists_are_fetched_again_after_an_interrupted_update(root, tmp_path, monkeypatch):
    private_apt(tmp_path, monkeypatch, "")
    torn = tmp_path / "var/lib/apt/lists/mirror_Packages"
    torn.touch()
    with packages._durable_lists():
        assert torn.exists()
        # A rerun finds the files as they are in the middle of an update.
        with packages._durable_lists():
            assert not torn.exists()


@pytest.mark.parametrize(
    ("programs", "expected"),
    [
        ({"systemd-detect-virt": 1}, ["systemd-timesyncd"]),
        ({"systemd-detect-virt": 1, "chronyd": 0}, []),
        ({"systemd-detect-virt": 0}, []),
        ({}, []),
    ],
)
def test_only_a_host_with_its_own_clock_and_no_time_service_gets_one(
    tmp_path, monkeypatch, programs, expected
):
    for name, code in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\nexit {code}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setattr(packages, "_TIME_SERVICES", ("chronyd",))
    monkeypatch.setattr(
        "nomadpy.provisioning.host.process._environment", lambda: {"PATH": str(tmp_path)}
    )
    assert packages.missing_for_clock() == expected
