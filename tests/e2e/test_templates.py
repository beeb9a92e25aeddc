"""Templates and identity tokens on a real agent, verified through files, processes and events.

The tasks are plain processes. Debouncing is off, so each change appears immediately.
"""

import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jwt
import pytest

from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import is_alive
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    contained,
    group,
    isolated,
    job,
    real_cluster,
    shell,
)
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

NO_WAIT_CONFIG = (
    'client {\n  template {\n    wait {\n      min = "0s"\n      max = "0s"\n    }\n  }\n}\n'
)
CANARY = "canary-9f3a"
RUN = "echo pid $$; cat local/out; echo; exec sleep 600"
ON_HUP = """
trap 'echo heard; cat local/out' HUP
echo pid $$; while true; do sleep 0.1; done
"""
RESTARTS = {"Attempts": 5, "Interval": 600 * SECOND, "Delay": SECOND // 10, "Mode": "fail"}


@pytest.fixture(scope="module")
def cluster(docker: Docker) -> Iterator[RealCluster]:
    """One server and one client over mutual TLS."""
    with real_cluster(docker, servers=1, clients=1, client_extra=NO_WAIT_CONFIG) as running:
        yield running


def template(text: str, to: str = "local/out", **kwargs: Any) -> Json:
    return {"EmbeddedTmpl": text, "DestPath": to, "Splay": 0, **kwargs}


def item(name: str, key: str = "value") -> str:
    """A template's text that shows an item of the job's variable."""
    return f'{{{{ with nomadVar "nomad/jobs/{name}" }}}}{{{{ .{key} }}}}{{{{ end }}}}'


def put(cluster: RealCluster, name: str, **items: str) -> None:
    path = f"nomad/jobs/{name}"
    cluster.any_api.put(f"/v1/var/{path}", {"Path": path, "Items": items})


def templated(name: str, *templates: Json, script: str = RUN, **kwargs: Any) -> Json:
    return job(
        name, group(shell(script, Templates=list(templates), **kwargs), RestartPolicy=RESTARTS)
    )


def task_directory(cluster: RealCluster, alloc: Json) -> Path:
    return cluster.shared(alloc).parent / "main"


def pids(cluster: RealCluster, alloc: Json) -> list[int]:
    """Return the PID from each start of the task."""
    lines = cluster.logs(alloc).splitlines()
    return [int(line.split()[1]) for line in lines if line.startswith("pid ")]


def events(cluster: RealCluster, alloc: Json) -> list[str]:
    states = cluster.alloc(alloc["ID"])["TaskStates"] or {}
    return [event["DisplayMessage"] for event in (states.get("main") or {}).get("Events") or []]


def test_two_files_that_change_together_restart_their_task_once(cluster: RealCluster) -> None:
    put(cluster, "restarts", value="blue")
    (alloc,) = cluster.run(
        templated("restarts", template(item("restarts")), template(item("restarts"), "local/b"))
    )
    assert "blue" in cluster.wait_log(alloc, "blue")
    put(cluster, "restarts", value="red")
    cluster.wait_log(alloc, "red")
    # The same text once more, which is no reason to restart.
    put(cluster, "restarts", value="red", other="1")
    time.sleep(2)
    first, second = pids(cluster, alloc)
    assert (is_alive(first), is_alive(second)) == (False, True)
    assert (task_directory(cluster, alloc) / "local/b").read_text() == "red"
    cluster.stop_job("restarts")


def test_a_signal_follows_the_file_update_without_a_restart(cluster: RealCluster) -> None:
    put(cluster, "signals", value="blue")
    wants = {"ChangeMode": "signal", "ChangeSignal": "SIGHUP"}
    (alloc,) = cluster.run(templated("signals", template(item("signals"), **wants), script=ON_HUP))
    cluster.wait_log(alloc, "pid ")
    put(cluster, "signals", value="red")
    cluster.wait_log(alloc, "heard\nred")
    assert len(pids(cluster, alloc)) == 1
    cluster.stop_job("signals")


def test_a_change_script_runs_in_the_task(cluster: RealCluster) -> None:
    put(cluster, "scripts", value="blue")
    script = {"Command": "/bin/sh", "Args": ["-c", "cp local/out local/copy"]}
    (alloc,) = cluster.run(
        templated("scripts", template(item("scripts"), ChangeMode="script", ChangeScript=script))
    )
    put(cluster, "scripts", value="red")
    copy = task_directory(cluster, alloc) / "local/copy"
    wait(lambda: copy.exists() and copy.read_text() == "red", "the script to run")
    assert len(pids(cluster, alloc)) == 1
    cluster.stop_job("scripts")


def test_a_missing_variable_blocks_the_start_and_an_event_names_it(cluster: RealCluster) -> None:
    cluster.any_api.put("/v1/jobs", {"Job": templated("waits", template(item("waits")))})
    (alloc,) = cluster.wait_allocs("waits", "pending", 1)
    waiting_message = "Templates are waiting for nomadVar nomad/jobs/waits@default"
    wait(lambda: waiting_message in events(cluster, alloc), "the event")
    put(cluster, "waits", value="there")
    cluster.wait_log(alloc, "there")
    cluster.stop_job("waits")


def test_the_environment_comes_from_a_template(cluster: RealCluster) -> None:
    put(cluster, "environs", value="a b")
    text = (
        f"# note\nSHOWN={item('environs')} # note\nQUOTED={{{{ env `NOMAD_JOB_ID` | toJSON }}}}\n"
    )
    (alloc,) = cluster.run(
        templated(
            "environs",
            template(text, "secrets/env", Envvars=True),
            script='echo "<$SHOWN> <$QUOTED> <$OWN>"; exec sleep 600',
            Env={"SHOWN": "own", "OWN": "own"},
        )
    )
    assert cluster.wait_log(alloc, "<").strip() == "<a b> <environs> <own>"
    cluster.stop_job("environs")


def test_an_isolated_task_sees_its_files_and_secrets_stay_in_memory(cluster: RealCluster) -> None:
    put(cluster, "isolates", value=CANARY)
    templates = [
        template(item("isolates"), "secrets/password", Perms="0400"),
        template("{{ file `/secrets/password` | len }}", "${NOMAD_ALLOC_DIR}/data/size"),
    ]
    script = "wc -c < /secrets/password; echo size $(cat /alloc/data/size); exec sleep 600"
    task = isolated(script, Templates=templates)
    (alloc,) = cluster.run(job("isolates", group(task)))
    size = str(len(CANARY))
    assert cluster.wait_log(alloc, f"size {size}").split() == [size, "size", size]
    secrets = task_directory(cluster, alloc) / "secrets"
    if os.geteuid() == 0:
        assert secrets.is_mount()
        assert secrets.stat().st_dev != secrets.parent.stat().st_dev
    assert (secrets / "password").stat().st_mode & 0o777 == 0o400
    cluster.stop_job("isolates")


def test_a_container_sees_changes_of_its_files(cluster: RealCluster, image: str) -> None:
    put(cluster, "contains", value="blue")
    text, path = item("contains"), "${NOMAD_TASK_DIR}/conf/x"
    templates = [
        template(text, path, ChangeMode="signal", ChangeSignal="SIGHUP"),
        template('PLACE={{ env "NOMAD_TASK_DIR" }}', "secrets/env", Envvars=True),
    ]
    script = """
trap 'echo heard $(cat $PLACE/conf/x)' HUP
echo begun $(cat $PLACE/conf/x); while true; do sleep 0.1; done
"""
    (alloc,) = cluster.run(job("contains", group(contained(image, script, Templates=templates))))
    cluster.wait_log(alloc, "begun blue")
    put(cluster, "contains", value="red")
    cluster.wait_log(alloc, "heard red")
    cluster.stop_job("contains")


def test_a_tasks_symlink_is_not_followed(cluster: RealCluster, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    put(cluster, "links", value="blue")
    script = (
        f"echo pid $$; rm -rf local/conf; ln -s {outside} local/conf; echo linked; exec sleep 600"
    )
    (alloc,) = cluster.run(
        templated(
            "links", template(item("links"), "local/conf/x", ChangeMode="noop"), script=script
        )
    )
    cluster.wait_log(alloc, "linked")
    put(cluster, "links", value="red")
    wait(lambda: any("local/conf/x" in message for message in events(cluster, alloc)), "the event")
    assert list(outside.iterdir()) == []
    cluster.stop_job("links")


def test_an_endless_template_fails_its_task_and_no_other(cluster: RealCluster) -> None:
    text = "{{ range loop 100000 }}{{ range loop 100000 }}{{ end }}{{ end }}"
    job_spec = templated("endless", template(text))
    job_spec["TaskGroups"][0]["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
    cluster.any_api.put("/v1/jobs", {"Job": job_spec})
    (alloc,) = cluster.wait_allocs("endless", "failed", 1)
    assert any("iteration budget exceeded" in message for message in events(cluster, alloc))
    cluster.stop_job("endless")


def test_agent_and_server_restarts_do_not_restart_tasks_with_unchanged_inputs(
    cluster: RealCluster,
) -> None:
    put(cluster, "survives", value="blue")
    put(cluster, "follows", value="blue")
    unchanged, changed = (
        cluster.run(templated(name, template(item(name))))[0] for name in ("survives", "follows")
    )
    for alloc in (unchanged, changed):
        cluster.wait_log(alloc, "blue")
    (server,), (client,) = cluster.servers, cluster.clients
    client.kill()
    put(cluster, "follows", value="red")
    client.start()
    cluster.wait_log(changed, "red")
    server.kill()
    time.sleep(3)
    server.start()
    cluster.wait_leader()
    put(cluster, "follows", value="green")
    cluster.wait_log(changed, "green")
    assert (len(pids(cluster, unchanged)), len(pids(cluster, changed))) == (1, 3)
    assert is_alive(pids(cluster, unchanged)[0])
    for name in ("survives", "follows"):
        cluster.stop_job(name)


def test_template_inputs_never_appear_in_logs_or_events(cluster: RealCluster) -> None:
    put(cluster, "leaks", value=CANARY)
    job_spec = templated("leaks", template(item("leaks").replace(".value", ".value | parseJSON")))
    job_spec["TaskGroups"][0]["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
    cluster.any_api.put("/v1/jobs", {"Job": job_spec})
    (alloc,) = cluster.wait_allocs("leaks", "failed", 1)
    assert any("parseJSON: invalid JSON" in message for message in events(cluster, alloc))
    assert CANARY not in str(cluster.alloc(alloc["ID"]))
    for daemon in (*cluster.servers, *cluster.clients):
        assert CANARY not in daemon.log_text()
    cluster.stop_job("leaks")


def test_a_token_for_another_system_is_renewed_in_its_file(cluster: RealCluster) -> None:
    identity = {"Name": "vault", "Audience": ["vault.example"], "File": True, "TTL": 5 * SECOND}
    task = shell("echo pid $$; exec sleep 600", Identities=[identity])
    (alloc,) = cluster.run(job("tokens", group(task)))
    path = task_directory(cluster, alloc) / "secrets/nomad_vault.jwt"
    first = path.read_text()
    assert jwt.decode(first, options={"verify_signature": False})["aud"] == "vault.example"
    wait(lambda: path.read_text() != first, "the token to be renewed")
    assert len(pids(cluster, alloc)) == 1
    cluster.stop_job("tokens")
