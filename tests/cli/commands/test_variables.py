"""`var ...` and `operator root keyring ...`: requests, output and running commands under a lock."""

import io
import json
import os
import pathlib
import signal
import sys
import threading
import time
from typing import Any

import psutil
import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.files.variable_spec import as_hcl, read_spec
from tests.support.cli.faking import fake_agent, run

VARIABLE = {
    "Namespace": "default",
    "Path": "app/config",
    "CreateIndex": 7,
    "ModifyIndex": 9,
    "CreateTime": 1_795_393_104_553_227_679,
    "ModifyTime": 1_795_393_204_553_227_679,
    "Items": {"user": "alice", "password": "s3cret"},
}
ZERO = {
    "Namespace": "default",
    "Path": "app/config",
    "CreateIndex": 0,
    "ModifyIndex": 0,
    "CreateTime": 0,
    "ModifyTime": 0,
}
ROUTE = "PUT /v1/var/app/config"


def echo(query: dict[str, str], body: Any) -> Any:
    """A server that stores whatever it is sent."""
    return {**VARIABLE, "ModifyIndex": 7, **body}


def stdin(monkeypatch: pytest.MonkeyPatch, data: str) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data.encode())))


# -- get, list, purge, init -----------------------------------------------------------------------------


def test_get_shows_a_table_json_hcl_or_one_item(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/var/app/config": VARIABLE}, monkeypatch):
        status, out, _ = run(capsys, "var", "get", "-out=table", "app/config")
        assert status == 0
        assert "Check Index = 9" in out
        assert out.rstrip().endswith("Items\npassword = s3cret\nuser     = alice")
        assert json.loads(run(capsys, "var", "get", "app/config")[1]) == VARIABLE
        assert run(capsys, "var", "get", "-item", "password", "app/config")[1] == "s3cret"
        assert run(capsys, "var", "get", "-out=none", "app/config")[1] == ""
        hcl = run(capsys, "var", "get", "-out", "hcl", "app/config")[1]
        assert read_spec(hcl, "hcl", name="x") == VARIABLE
        status, _, err = run(capsys, "var", "get", "-item", "none", "app/config")
        assert (status, err) == (1, 'Variable "app/config" does not contain item "none"\n')
        status, _, err = run(capsys, "var", "get", "-out=go-template", "app/config")
        assert (status, "must be used together" in err) == (1, True)
        line = ("var", "get", "-template={{.Items.password}}", "app/config")
        assert run(capsys, *line)[1] == "s3cret\n"


def test_get_reports_a_missing_variable(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/var/x": (404, "variable not found")}, monkeypatch):
        assert run(capsys, "var", "get", "x")[::2] == (
            1,
            'Variable "x" not found. To list variables, run: nomadpy var list\n',
        )


def test_list_shows_paths_and_a_next_page_hint(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    row = {k: v for k, v in VARIABLE.items() if k != "Items"}
    with fake_agent({"GET /v1/vars": [row]}, monkeypatch) as agent:
        out = run(capsys, "var", "list", "-out=table", "-namespace=*", "-per-page=1", "app/")[1]
        assert out.splitlines()[0] == "Namespace  Path        Last Updated"
        assert agent.requests_to("GET /v1/vars")[0][0] == {
            "prefix": "app/",
            "per_page": "1",
            "namespace": "*",
        }
        assert run(capsys, "var", "list", "-out=terse")[1] == "app/config\n"
        assert json.loads(run(capsys, "var", "list")[1]) == [row]
    with fake_agent({"GET /v1/vars": []}, monkeypatch):
        assert run(capsys, "var", "list", "-out=table")[1] == "No variables found\n"


def test_purge_with_and_without_a_check(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"DELETE /v1/var/app/config": (204, "")}, monkeypatch) as agent:
        out = run(capsys, "var", "purge", "-check-index=7", "app/config")[1]
        assert out == 'Successfully purged variable "app/config"!\n'
        assert agent.requests_to("DELETE /v1/var/app/config")[0][0] == {"cas": "7"}
    with fake_agent({"DELETE /v1/var/app/config": (409, json.dumps(VARIABLE))}, monkeypatch):
        status, _, err = run(capsys, "var", "purge", "-check-index=7", "app/config")
        assert status == 1
        assert "(modify index 9," in err
        assert "add -check-index=9." in err


def test_init_writes_an_example_that_put_accepts(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run(capsys, "var", "init")[1] == (
        "Example variable specification written to spec.nv.hcl\n"
    )
    assert run(capsys, "var", "init", "-quiet", "-out=json", "mine.json")[:2] == (0, "")
    assert run(capsys, "var", "init")[0] == 1
    with fake_agent({"PUT /v1/var/path/to/variable": echo}, monkeypatch) as agent:
        assert run(capsys, "var", "put", "@spec.nv.hcl")[0] == 0
        assert run(capsys, "var", "put", "@mine.json")[0] == 0
        sent = [body["Items"] for _, body in agent.requests_to("PUT /v1/var/path/to/variable")]
        assert sent == [{"key1": "value 1", "key2": "value 2"}] * 2


# -- put ------------------------------------------------------------------------------------------------


def test_put_does_not_overwrite_by_default(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({ROUTE: echo}, monkeypatch) as agent:
        status, out, err = run(capsys, "var", "put", "-out=none", "app/config", "a=b=c", "d=")
        assert (status, err) == (0, "")
        assert out == 'Created variable "app/config" with modify index 7\n'
        run(capsys, "var", "put", "-check-index=9", "app/config", "a=b")
        run(capsys, "var", "put", "-force", "app/config", "a=b")
        (first, second, third) = agent.requests_to(ROUTE)
        assert first == ({"cas": "0"}, {"Path": "app/config", "Items": {"a": "b=c", "d": ""}})
        assert second[0] == {"cas": "9"}
        assert third[0] == {}
        assert run(capsys, "var", "put", "-force", "-check-index=1", "app/config", "a=b")[0] == 1


def test_values_come_from_files_stdin_or_literals(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    (tmp_path / "key").write_text("line 1\nline 2\n")
    stdin(monkeypatch, "from stdin\n")
    with fake_agent({ROUTE: echo}, monkeypatch) as agent:
        line = [f"file=@{tmp_path}/key", "in=-", "at=\\@x", "minus=\\-", "back=\\x"]
        assert run(capsys, "var", "put", "app/config", *line)[0] == 0
        assert agent.requests_to(ROUTE)[0][1]["Items"] == {
            "file": "line 1\nline 2\n",
            "in": "from stdin\n",
            "at": "@x",
            "minus": "-",
            "back": "\\x",
        }


def test_a_specification_has_a_check_index_and_arguments_override_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({ROUTE: echo, "PUT /v1/var/other": echo}, monkeypatch) as agent:
        stdin(monkeypatch, json.dumps(VARIABLE))
        assert run(capsys, "var", "put", "-in=json", "-", "user=bob")[0] == 0
        assert agent.requests_to(ROUTE)[0][0] == {"cas": "9"}
        assert agent.requests_to(ROUTE)[0][1]["Items"] == {"user": "bob", "password": "s3cret"}
        stdin(monkeypatch, as_hcl(VARIABLE))
        assert run(capsys, "var", "put", "-in=hcl", "other", "-", "user=bob")[0] == 0
        assert agent.requests_to("PUT /v1/var/other")[0][0] == {"cas": "0"}


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (["app/config", "novalue"], 'Expected key=value, got "novalue"'),
        (["app/config", "=x"], 'Expected key=value, got "=x"'),
        (["@/none/such"], "Cannot read"),
        (["-in=yaml", "-"], "-in must be json or hcl"),
        (["-out=xml", "app/config", "a=b"], "-out must be one of"),
        (["app/config", "a=-", "b=-"], "only once"),
        (["-", "x=y"], "is not valid JSON"),
        ([], "at least one argument"),
    ],
)
def test_invalid_put_arguments_are_rejected(
    line: list[str], words: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stdin(monkeypatch, "text")
    with fake_agent({}, monkeypatch) as agent:
        status, _, err = run(capsys, "var", "put", *line)
        assert (status, agent.requests) == (1, [])
        assert words in err


@pytest.mark.parametrize(
    ("conflict", "line", "words"),
    [
        (VARIABLE, [], "(modify index 9,"),
        (VARIABLE, [], "add -check-index=9 or -force."),
        (ZERO, [], 'Variable "app/config" is locked'),
        (ZERO, ["-force"], 'Variable "app/config" is locked'),
        (ZERO, ["-check-index=5"], "the variable does not exist or is locked"),
    ],
)
def test_a_conflict_is_explained(
    conflict: Any,
    line: list[str],
    words: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with fake_agent({ROUTE: (409, json.dumps(conflict))}, monkeypatch):
        status, _, err = run(capsys, "var", "put", *line, "app/config", "a=b")
        assert status == 1
        assert words in err
        assert "s3cret" not in err


@pytest.mark.parametrize(
    "text",
    [
        'path = "a"\nitems { a = [1] }',
        'path = "a"\nitems = "x"',
        'pth = "a"',
        "items {",
        "items = { a = null }",
        'items { a = "1"\n a = "2" }',
    ],
)
def test_an_invalid_hcl_specification_is_rejected(text: str) -> None:
    with pytest.raises(CliError):
        read_spec(text, "hcl", name="spec.hcl")


@pytest.mark.parametrize(
    ("text", "form"),
    [
        ('{"Path": "a", "ModifyIndex": 7, "Items": {"v": 1.10, "m": 0.50, "t": true}}', "json"),
        ('path = "a"\nmodify_index = 7\nitems {\n v = 1.10\n m = 0.50\n t = true\n}', "hcl"),
    ],
)
def test_numbers_in_a_specification_keep_their_literal_text(text: str, form: str) -> None:
    spec = read_spec(text, form, name="spec")
    items = {"v": "1.10", "m": "0.50", "t": "true"}
    assert spec == {"Path": "a", "ModifyIndex": 7, "Items": items}


@pytest.mark.parametrize(
    "text",
    [
        "[]",
        '{"Items": []}',
        '{"Items": {"a": [1]}}',
        '{"Items": {"a": "1", "a": "2"}}',
        '{"Itmes": {"a": "1"}}',
        "{",
    ],
)
def test_an_invalid_json_specification_is_rejected(text: str) -> None:
    with pytest.raises(CliError):
        read_spec(text, "json", name="spec.json")


@pytest.mark.parametrize(
    "items",
    [
        {},
        {"plain": 'quotes " and \\ and \n lines'},
        {"with space": "x", "a.b": "y", "": "z"},
        {"interpolation": "${not.one} %{nor this} $$ %%"},
        {"unicode": "grün \u2603 \x07"},
    ],
)
def test_hcl_reads_back_what_was_written(items: dict[str, str]) -> None:
    spec = {"Path": "p", "Items": items}
    assert read_spec(as_hcl(spec), "hcl", name="x") == spec


# -- lock -----------------------------------------------------------------------------------------------


class Lockable:
    """A server's side of one lock."""

    def __init__(self, ttl: str = "15s") -> None:
        self.ttl = ttl
        self.requests: list[str] = []
        self.bodies: list[Any] = []
        self.busy = 0
        self.renewal: Any = None  # The renewal response, or None for success.

    def put(self, query: dict[str, str], body: Any) -> Any:
        (operation,) = query
        self.requests.append(operation)
        self.bodies.append(body)
        if operation == "lock-acquire" and self.busy:
            self.busy -= 1
            return 409, json.dumps(ZERO)
        if operation == "lock-renew" and self.renewal is not None:
            return self.renewal
        return {**VARIABLE, "Lock": {"ID": "the-id", "TTL": self.ttl, "LockDelay": "1s"}}

    @property
    def routes(self) -> dict[str, Any]:
        return {ROUTE: self.put, "GET /v1/var/app/config": VARIABLE}


def test_a_command_runs_while_the_lock_is_held(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Lockable()
    with fake_agent(server.routes, monkeypatch):
        script = "echo $NOMADPY_LOCK_PATH $NOMADPY_LOCK_ID $NOMADPY_LOCK_INDEX; exit 3"
        status, out, err = run(capfd, "var", "lock", "-ttl=20s", "app/config", script)
        assert (status, out, err) == (3, "app/config the-id 9\n", "")
        assert server.requests == ["lock-acquire", "lock-release"]
        assert server.bodies[0]["Lock"] == {"TTL": 20_000_000_000, "LockDelay": 15_000_000_000}
        assert server.bodies[1] == {"Path": "app/config", "Lock": {"ID": "the-id"}}


def test_it_waits_for_the_lock_or_returns_early(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Lockable()
    server.busy = 2
    with fake_agent(server.routes, monkeypatch):
        assert run(capfd, "var", "lock", "app/config", "true")[0] == 0
        assert server.requests == ["lock-acquire"] * 3 + ["lock-release"]
        server.busy = 1
        status, _, err = run(capfd, "var", "lock", "-early-return", "app/config", "true")
        assert (status, err) == (1, 'The lock on "app/config" is held by another process\n')


def test_the_child_commands_arguments_are_passed_through(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    (tmp_path / "spec.json").write_text(json.dumps({"Items": {"a": "b"}}))
    server = Lockable()
    with fake_agent(server.routes, monkeypatch):
        line = ["-shell=false", "app/config", f"@{tmp_path}/spec.json", "echo", "-ttl", "$HOME"]
        assert run(capfd, "var", "lock", *line)[:2] == (0, "-ttl $HOME\n")
        assert server.bodies[0]["Items"] == {"a": "b"}
        status, _, err = run(capfd, "var", "lock", "-shell=false", "app/config", "/none/such")
        assert (status, err) == (1, "Cannot run /none/such: No such file or directory\n")
        assert server.requests[-1] == "lock-release"


def test_the_lock_is_renewed_while_the_command_runs(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Lockable(ttl="1s")
    with fake_agent(server.routes, monkeypatch):
        assert run(capfd, "var", "lock", "app/config", "sleep 1.6")[0] == 0
        renewals = server.requests.count("lock-renew")
        assert 3 <= renewals <= 6


@pytest.mark.parametrize(
    ("renewal", "words"),
    [
        ((409, json.dumps(ZERO)), "the servers released it"),
        ((404, "variable doesn't exist"), "the servers released it"),
        ((500, "No cluster leader"), "could not be renewed before it expired"),
    ],
)
def test_a_lost_lock_stops_the_command_and_its_children(
    renewal: Any,
    words: str,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: pathlib.Path,
) -> None:
    server = Lockable(ttl="1s")
    server.renewal = renewal
    with fake_agent(server.routes, monkeypatch):
        started_at = time.monotonic()
        script = f"sleep 60 & echo $! > {tmp_path}/pid; wait"
        status, _, err = run(capfd, "var", "lock", "-max-retry=100", "app/config", script)
        assert (status, words in err) == (1, True)
        assert time.monotonic() - started_at < 5
        pid = int((tmp_path / "pid").read_text())
        deadline = time.monotonic() + 5
        while _is_running(pid):
            assert time.monotonic() < deadline
            time.sleep(0.02)


def _is_running(pid: int) -> bool:
    """Whether the process is alive and not a zombie."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def test_renewal_failures_are_tolerated_up_to_a_limit(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Lockable(ttl="1s")
    server.renewal = (500, "No cluster leader")

    def heal() -> None:
        server.renewal = None

    with fake_agent(server.routes, monkeypatch):
        timer = threading.Timer(0.6, heal)
        timer.start()
        assert run(capfd, "var", "lock", "-max-retry=100", "app/config", "sleep 1.5")[0] == 0
        timer.join()
        server.renewal = (500, "No cluster leader")
        status, _, err = run(capfd, "var", "lock", "-max-retry=1", "app/config", "sleep 30")
        assert (status, "2 consecutive renewals failed" in err) == (1, True)


def test_a_command_that_ignores_the_stop_signal_is_killed(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.cli.commands.variable_lock.END_S", 0.5)
    server = Lockable(ttl="1s")
    server.renewal = (409, json.dumps(ZERO))
    with fake_agent(server.routes, monkeypatch):
        started_at = time.monotonic()
        script = "trap '' TERM; while :; do sleep 0.1; done"
        status, _, err = run(capfd, "var", "lock", "app/config", script)
        assert (status, "sending SIGKILL" in err) == (1, True)
        assert time.monotonic() - started_at < 5


def test_a_signal_stops_the_command_and_releases_the_lock(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Lockable()
    with fake_agent(server.routes, monkeypatch):
        timer = threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGTERM))
        timer.start()
        status = run(capfd, "var", "lock", "-shell=false", "app/config", "sleep", "30")[0]
        timer.join()
        assert status == 128 + signal.SIGTERM
        assert server.requests == ["lock-acquire", "lock-release"]


def test_an_invalid_duration_is_rejected(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({}, monkeypatch) as agent:
        status, _, err = run(capsys, "var", "lock", "-ttl=soon", "app/config", "true")
        assert (status, agent.requests) == (1, [])
        assert '-ttl must be a duration such as 15s, not "soon"' in err


# -- root keys ------------------------------------------------------------------------------------------

KEY = {
    "KeyID": "73161f0a-5238-4726-a4f7-7b8e9af9edcf",
    "Algorithm": "aes256-gcm",
    "State": "inactive",
    "CreateTime": 1_795_393_104_553_227_679,
    "CreateIndex": 5,
    "ModifyIndex": 5,
    "PublishTime": 0,
}


def test_keys_are_rotated_and_removed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rotate = "PUT /v1/operator/keyring/rotate"
    remove = f"DELETE /v1/operator/keyring/key/{KEY['KeyID']}"
    routes = {rotate: {"Key": KEY}, "GET /v1/operator/keyring/keys": [KEY], remove: (200, "")}
    with fake_agent(routes, monkeypatch) as agent:
        assert run(capsys, "operator", "root", "keyring", "rotate", "-full")[0] == 0
        assert agent.requests_to(rotate)[0][0] == {"full": "true"}
        assert run(capsys, "operator", "root", "keyring", "rotate", "-prepublish=48h")[0] == 0
        assert (
            int(agent.requests_to(rotate)[1][0]["publish_time"])
            > time.time_ns() + 47 * 3600 * 10**9
        )
        assert run(capsys, "operator", "root", "keyring", "rotate", "-prepublish=x")[0] == 1
        assert (
            run(capsys, "operator", "root", "keyring", "rotate", "-prepublish=1h", "-full")[0] == 1
        )
        out = run(capsys, "operator", "root", "keyring", "list")[1]
        assert "73161f0a  inactive" in out
        assert run(capsys, "operator", "root", "keyring", "remove", "-force", "7316")[0] == 0
        assert agent.requests_to(remove)[0][0] == {"force": "true"}
        status, _, err = run(capsys, "operator", "root", "keyring", "remove", "ffff")
        assert (status, 'matches the ID prefix "ffff"' in err) == (1, True)


# -- single items ---------------------------------------------------------------------------------------


def test_set_keeps_the_other_items_including_one_that_was_added_concurrently(capsys, monkeypatch):
    newer = {**VARIABLE, "ModifyIndex": 10, "Items": {**VARIABLE["Items"], "port": "5432"}}
    reads = iter([VARIABLE, newer])
    routes = {
        "GET /v1/var/app/config": lambda *_: next(reads),
        ROUTE: lambda query, body: (
            echo(query, body) if query["cas"] == "10" else (409, json.dumps(newer))
        ),
    }
    with fake_agent(routes, monkeypatch) as agent:
        status, out, err = run(capsys, "var", "set", "app/config", "user=bob")
        assert (status, out + err) == (0, 'Set user in variable "app/config"\n')
        assert agent.requests_to(ROUTE)[-1][1]["Items"] == {
            "user": "bob",
            "password": "s3cret",
            "port": "5432",
        }


def test_unset_writes_nothing_for_a_typo_or_the_last_item(capsys, monkeypatch):
    with fake_agent({"GET /v1/var/app/config": VARIABLE, ROUTE: echo}, monkeypatch) as agent:
        assert (
            "Its items are: user, password" in run(capsys, "var", "unset", "app/config", "usr")[2]
        )
        assert "var purge" in run(capsys, "var", "unset", "app/config", "user", "password")[2]
        assert run(capsys, "var", "unset", "app/config", "user")[0] == 0
        assert [body["Items"] for _, body in agent.requests_to(ROUTE)] == [{"password": "s3cret"}]


def test_put_force_names_the_items_that_it_deletes(capsys, monkeypatch):
    with fake_agent({"GET /v1/var/app/config": VARIABLE, ROUTE: VARIABLE}, monkeypatch):
        status, _, err = run(capsys, "var", "put", "-out=none", "-force", "app/config", "user=bob")
    assert (status, err) == (0, "Deleted the variable's other items: password\n")


@pytest.mark.parametrize("value", ["@large", "-"])
def test_an_oversized_item_is_rejected_without_being_sent(capsys, monkeypatch, tmp_path, value):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "large").write_bytes(bytes(2 << 20))
    with fake_agent({}, monkeypatch) as agent, (tmp_path / "large").open() as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        assert "limited to 64KiB" in run(capsys, "var", "set", "app", f"key={value}")[2]
        assert not agent.requests
