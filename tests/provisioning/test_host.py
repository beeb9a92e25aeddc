"""The host's operations, in a temporary directory. tests/drill/test_over_ssh.py runs them on real hosts."""

import subprocess
from pathlib import Path

import pytest

from nomadpy._provisioning.host import agent, packages, switch, versions
from nomadpy._provisioning.host.process import HostError


@pytest.fixture
def root(tmp_path, monkeypatch):
    for module in (agent, versions):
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


def test_uninstalling_keeps_the_operators_files(root):
    versions.select(environment(root / "versions/1"))
    (root / "device_plugin.py").touch()
    versions.uninstall(print)
    assert list(root.iterdir()) == [root / "device_plugin.py"]
    assert not versions.COMMAND.is_symlink()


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
    for directory in (
        "etc/apt/apt.conf.d",
        "etc/apt/preferences.d",
        "var/lib/apt/lists/partial",
        "var/cache/apt/archives/partial",
    ):
        (tmp_path / directory).mkdir(parents=True)
    for file, text in {
        "status": stanza("proxy", 1, "Status: install ok installed\n"),
        "Packages": "".join(stanza(name, 2, extra) for name, extra in available.items()),
        "etc/apt/sources.list": f"deb [trusted=yes] file:{tmp_path} ./\n",
        "apt.conf": f'Dir "{tmp_path}";\nDir::State::status "{tmp_path}/status";\n',
    }.items():
        (tmp_path / file).write_text(text)
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    subprocess.run(["apt-get", "update"], check=True)
    accepted, (rival, dependent, unknown) = packages._without_side_effects(
        ["rival", "needy", "plain", "unknown"]
    )
    assert accepted == ["plain"]
    assert "need to be removed" in rival
    assert "would replace the installed proxy" in dependent
    assert "apt-get install unknown" in unknown
