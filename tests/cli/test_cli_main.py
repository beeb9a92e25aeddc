"""The command tree loads lazily, is complete and never prints a traceback."""

import json
import pathlib
import socket
import subprocess
import sys
import threading
import time

import pytest

from nomadpy.cli.core.command import Command
from nomadpy.cli.core.unsupported import reason
from nomadpy.cli.registry import ALIASES, COMMANDS, find
from tests.support.cli.faking import fake_agent, recorded, run

HEAVY = (
    "aiohttp",
    "asyncio",
    "msgspec",
    "yaml",
    "click",
    "cryptography",
    "docker",
    "psutil",
)
CPU_S = 0.25


@pytest.mark.parametrize("name", COMMANDS)
def test_every_entry_loads_a_matching_command_with_help(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    entry = COMMANDS[name]
    command = entry.load()
    assert isinstance(command, Command)
    assert command.name == name
    status, out, _ = run(capsys, *name.split(), "-h")
    assert status == 0
    assert out.startswith(f"Usage: nomadpy {name}")
    names = [flag.name for flag in command.all_flags]
    assert len(names) == len(set(names))


def test_every_alias_leads_to_a_command() -> None:
    assert set(ALIASES.values()) <= set(COMMANDS)


def test_the_longest_command_wins() -> None:
    assert find(["operator", "raft", "list-peers", "-stale"]) == (
        "operator raft list-peers",
        ["-stale"],
    )
    assert find(["run", "a.json"]) == ("job run", ["a.json"])
    assert find(["status", "job"]) == ("status", ["job"])


def test_no_arguments_lists_the_commands(capsys: pytest.CaptureFixture[str]) -> None:
    status, out, _ = run(capsys)
    assert (status, len(out.splitlines())) == (127, 17)
    status, out, _ = run(capsys, "-help")
    assert status == 0
    assert "Common commands:" in out
    status, out, _ = run(capsys, "job")
    assert status == 0
    assert "job plan" in out


@pytest.mark.parametrize(
    ("line", "hint"),
    [(["jb"], "`nomadpy job`"), (["job", "stauts"], "`nomadpy job status`"), (["zzz"], "zzz")],
)
def test_an_unknown_command_suggests_the_closest_match(
    line: list[str], hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    status, out, err = run(capsys, *line)
    assert (status, out) == (127, "")
    assert hint in err


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (["license", "get"], "available only in Nomad Enterprise"),
        (["operator", "raft", "info"], "use a different format"),
    ],
)
def test_a_command_that_only_nomad_has_explains_why(
    line: list[str], reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    status, out, err = run(capsys, *line)
    assert (status, out) == (1, "")
    assert reason in err
    assert "did you mean" not in err


def test_no_existing_command_is_listed_as_missing() -> None:
    assert not {name for name in COMMANDS if reason(name.split())}


def test_errors_omit_the_rpc_prefix(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rejection = (400, "RPC Error:: 400,only paths at nomad/jobs are allowed")
    with fake_agent({"GET /v1/jobs": rejection}, monkeypatch):
        err = run(capsys, "job", "status")[2]
    assert err == "Error querying jobs: only paths at nomad/jobs are allowed\n"


def test_an_invalid_flag_points_to_the_help(capsys: pytest.CaptureFixture[str]) -> None:
    status, _, err = run(capsys, "job", "status", "-shrot")
    assert status == 1
    assert "did you mean -short?" in err
    assert "nomadpy job status -help" in err


def test_too_many_operands_shows_the_expected_ones(capsys: pytest.CaptureFixture[str]) -> None:
    status, _, err = run(capsys, "job", "status", "a", "b")
    assert status == 1
    assert "either no arguments or one" in err


@pytest.mark.parametrize(
    ("address", "words"),
    [
        (
            "http://127.0.0.1:9",
            "Check that the agent is running and that NOMAD_ADDR is correct. For a local test cluster, run: nomadpy agent -dev",
        ),
        ("127.0.0.1:9", "Cannot connect to the agent at http://127.0.0.1:9"),
        ("http://no-such-host.invalid:1", "cannot be resolved"),
        ("ftp://127.0.0.1", "must start with http://"),
        ("http://127.0.0.1:port", "Check NOMAD_ADDR"),
        ("unix:///no/such.sock", "Cannot connect to the agent at unix:///no/such.sock"),
    ],
)
def test_an_unreachable_agent_has_a_short_error(
    address: str, words: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOMAD_ADDR", address)
    for line in (["job", "status"], ["alloc", "logs", "abcd"], ["monitor"]):
        status, out, err = run(capsys, *line)
        assert (status, out) == (1, "")
        assert words in err


def test_a_shell_without_a_login_gets_a_hint_about_admin_env(capsys):
    # An agent with TLS closes a plain HTTP connection.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=lambda: listener.accept()[0].close(), daemon=True).start()
        address = f"-address=http://127.0.0.1:{listener.getsockname()[1]}"
        status, _, err = run(capsys, "job", "status", address)
    assert status == 1
    assert ". /etc/nomadpy/admin.env" in err


@pytest.mark.parametrize(
    ("reply", "words"),
    [
        ((403, "Permission denied"), "NOMAD_TOKEN"),
        ((500, "No cluster leader"), "nomadpy server members"),
        ((500, ""), "empty response"),
        ((200, "<html>"), "not a Nomad agent"),
        ((200, "[1, 2]"), "Internal error"),
        ((200, '{"a": 1}'), "Internal error"),
    ],
)
def test_an_unexpected_response_prints_an_error_and_exits_1(
    reply: tuple[int, str],
    words: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with fake_agent({"GET /v1/jobs": reply}, monkeypatch):
        status, _, err = run(capsys, "job", "status")
    assert status == 1
    assert words in err


def test_settings_come_from_flags_before_the_environment(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/jobs": []}, monkeypatch) as agent:
        monkeypatch.setenv("NOMAD_TOKEN", "from-environment")
        monkeypatch.setenv("NOMAD_NAMESPACE", "prod")
        monkeypatch.setenv("NOMAD_REGION", "eu")
        assert run(capsys, "job", "status") == (0, "No running jobs\n", "")
        assert agent.requests[-1][1] == {"namespace": "prod", "region": "eu"}
        assert agent.tokens[-1] == "from-environment"
        run(capsys, "job", "status", "-namespace=*", "-token", "from-flag")
        assert agent.requests[-1][1]["namespace"] == "*"
        assert agent.tokens[-1] == "from-flag"
        monkeypatch.setenv("NOMAD_ADDR", "http://127.0.0.1:9")
        assert run(capsys, "job", "status", "-address", agent.address)[0] == 0


def test_an_internal_error_prints_no_traceback(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.cli.main.find", lambda line: 1 / 0)
    status, _, err = run(capsys, "version")
    assert status == 1
    assert "Internal error: ZeroDivisionError" in err
    assert "NOMADPY_DEBUG=1" in err


def test_status_is_cheap_and_imports_nothing_heavy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Measure the command's imports and CPU time in a subprocess."""
    script = (
        "import resource, sys, json\n"
        "from nomadpy.cli.main import main\n"
        "status = main(['job', 'status'])\n"
        "used = resource.getrusage(resource.RUSAGE_SELF)\n"
        f"heavy = [m for m in {HEAVY!r} if m in sys.modules]\n"
        "print(json.dumps([status, used.ru_utime + used.ru_stime, heavy]), file=sys.stderr)\n"
    )
    with fake_agent({"GET /v1/jobs": recorded("jobs", "list")}, monkeypatch):
        best = min(_measured(script) for _ in range(3))
    assert best < CPU_S


def _measured(script: str) -> float:
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    status, used, heavy = json.loads(done.stderr)
    assert (status, heavy) == (0, [])
    assert "web" in done.stdout
    return float(used)


@pytest.mark.slow
def test_a_closed_pipe_is_not_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [{**recorded("jobs", "list")[0], "ID": f"job-{i}"} for i in range(5000)]
    with fake_agent({"GET /v1/jobs": rows}, monkeypatch):
        done = subprocess.run(
            f"{sys.executable} -m nomadpy job status | head -1",
            shell=True,
            capture_output=True,
            text=True,
            check=False,
        )
    assert done.stderr == ""
    assert done.stdout.startswith("ID")


def test_an_interrupt_exits_quietly_with_130(monkeypatch: pytest.MonkeyPatch) -> None:
    import signal

    def slow(_query: object, _body: object) -> list[object]:
        time.sleep(3)
        return []

    with fake_agent({"GET /v1/jobs": slow}, monkeypatch) as agent:
        process = subprocess.Popen(
            [sys.executable, "-m", "nomadpy", "job", "status"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            # A shell that runs the tests in the background has its children ignore interrupts.
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        )
        while not agent.requests:
            time.sleep(0.02)
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=10)
    assert (process.returncode, err) == (130, "interrupted\n")


def test_tls_certificates_are_created_shown_and_never_overwritten(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run(capsys, "tls", "cert", "create", "-server")[0] == 1
    status, out, _ = run(capsys, "tls", "ca", "create")
    assert status == 0
    assert "nomad-agent-ca.pem" in out
    status, _, err = run(capsys, "tls", "ca", "create")
    assert status == 1
    assert "will not be overwritten" in err
    line = ["tls", "cert", "create", "-server", "-additional-ipaddress", "10.0.0.7"]
    status, out, _ = run(capsys, *line)
    assert status == 0
    assert "global-server-nomad.pem" in out
    status, out, _ = run(capsys, "tls", "cert", "info", "global-server-nomad.pem")
    assert status == 0
    assert "server.global.nomad" in out
    assert "10.0.0.7" in out
    status, out, _ = run(capsys, "tls", "ca", "info", "nomad-agent-ca.pem")
    assert "Is CA         = true" in out
    assert run(capsys, "tls", "cert", "create", "-server", "-cli")[0] == 1
    assert run(capsys, "tls", "cert", "create", "-cli", "-region", "no good")[0] == 1
    status, _, err = run(capsys, "tls", "ca", "info", "nothing.pem")
    assert "No such file" in err
    (tmp_path / "bad.pem").write_text("nonsense")
    assert "not a PEM certificate" in run(capsys, "tls", "cert", "info", "bad.pem")[2]


def test_a_certificate_that_is_not_trusted_explains_what_to_set(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    import ssl

    monkeypatch.chdir(tmp_path)
    run(capsys, "tls", "ca", "create")
    run(capsys, "tls", "cert", "create", "-server")
    run(capsys, "tls", "cert", "create", "-cli")
    with fake_agent({"GET /v1/jobs": []}, monkeypatch) as agent:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile="nomad-agent-ca.pem")
        context.load_cert_chain("global-server-nomad.pem", "global-server-nomad-key.pem")
        context.verify_mode = ssl.CERT_REQUIRED
        agent.server.socket = context.wrap_socket(agent.server.socket, server_side=True)
        assert "https://" in run(capsys, "job", "status")[2]
        monkeypatch.setenv("NOMAD_ADDR", agent.address.replace("http://", "https://"))
        assert "Set NOMAD_CACERT" in run(capsys, "job", "status")[2]
        monkeypatch.setenv("NOMAD_CACERT", "nomad-agent-ca.pem")
        assert "NOMAD_CLIENT_CERT" in run(capsys, "job", "status")[2]
        monkeypatch.setenv("NOMAD_CLIENT_CERT", "global-cli-nomad.pem")
        monkeypatch.setenv("NOMAD_CLIENT_KEY", "global-cli-nomad-key.pem")
        assert run(capsys, "job", "status")[:2] == (0, "No running jobs\n")
        monkeypatch.setenv("NOMAD_TLS_SERVER_NAME", "server.global.nomad")
        assert run(capsys, "job", "status")[0] == 0
        monkeypatch.setenv("NOMAD_TLS_SERVER_NAME", "server.mars.nomad")
        assert "is not trusted" in run(capsys, "job", "status")[2]
        assert run(capsys, "status", "-tls-skip-verify")[0] == 0
        monkeypatch.setenv("NOMAD_SKIP_VERIFY", "1")
        assert run(capsys, "job", "status")[0] == 0
        monkeypatch.setenv("NOMAD_CACERT", "none.pem")
        assert "Cannot load the TLS files" in run(capsys, "job", "status")[2]


def test_a_ca_has_the_given_name_and_domains(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert (
        "requires -name-constraint" in run(capsys, "tls", "ca", "create", "-additional-domain=a")[2]
    )
    assert "invalid CA name" in run(capsys, "tls", "ca", "create", "-country=Germany")[2]
    flags = ("-country=DE", "-organization=Example", "-name-constraint", "-additional-domain=a.org")
    assert run(capsys, "tls", "ca", "create", *flags)[0] == 0
    info = json.loads(run(capsys, "tls", "ca", "info", "-json", "nomad-agent-ca.pem")[1])
    assert (info["Subject"], info["IsCA"]) == ("CN=Nomad Agent CA,O=Example,C=DE", True)
    for name, good in (("x.a.org", True), ("x.b.org", False)):
        flags = ("-server", f"-region={name[2]}", f"-additional-dnsname={name}")
        assert run(capsys, "tls", "cert", "create", *flags)[0] == 0
        command = ["openssl", "verify", "-CAfile", "nomad-agent-ca.pem"]
        done = subprocess.run([*command, f"{name[2]}-server-nomad.pem"], capture_output=True)
        assert (done.returncode == 0) == good


def test_a_job_template_of_the_cluster_is_written(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    routes = {
        "GET /v1/vars": [{"Path": "nomad/job-templates/web"}],
        "GET /v1/var/nomad/job-templates/web": {"Items": {"template": "job {}\n"}},
        "GET /v1/var/nomad/job-templates/bad": {"Items": {}},
    }
    with fake_agent(routes, monkeypatch):
        assert run(capsys, "job", "init", "-list-templates")[1] == "web\n"
        assert run(capsys, "job", "init", "-template=web", "w.hcl")[0] == 0
        assert 'has no item "template"' in run(capsys, "job", "init", "-template=bad")[2]
        assert "-list-templates" in run(capsys, "job", "init", "-template=none")[2]
    assert (tmp_path / "w.hcl").read_text() == "job {}\n"


def test_connection_flags_can_precede_the_command(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/jobs": []}, monkeypatch) as agent:
        monkeypatch.setenv("NOMAD_ADDR", "http://127.0.0.1:9")
        line = ("-address", agent.address, "-no-color", "-namespace=x", "job", "status")
        assert run(capsys, *line)[0] == 0
        assert agent.requests[0][1] == {"namespace": "x"}
    assert (
        "must come after the command: nomadpy job status -short"
        in run(capsys, "-short", "job", "status")[2]
    )


def test_an_unknown_id_lists_existing_objects(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [{"ID": "0a1b2c3d-1", "Name": "web.g[0]", "JobID": "web"}]

    def allocs(query: dict[str, str], _body: object) -> object:
        chosen = query.get("filter", "")
        return rows if chosen.startswith('JobID == "web"') or "JobID" not in chosen else []

    nodes = [{"ID": "ffee0011-2", "Name": "worker-1"}]
    routes = {"GET /v1/allocations": allocs, "GET /v1/nodes": nodes}
    with fake_agent(routes, monkeypatch):
        assert (
            'Running allocations of job "web": 0a1b2c3d (web.g[0])' in run(capsys, "logs", "web")[2]
        )
        assert "Running: 0a1b2c3d (web.g[0])" in run(capsys, "logs", "ffff")[2]
        assert "Nodes: ffee0011 (worker-1). To list them" in run(capsys, "node", "status", "x")[2]
        # A node is also known by its name.
        assert "HTTP 404" in run(capsys, "node", "status", "worker-1")[2]
