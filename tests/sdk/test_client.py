"""The SDK against a dev agent with ACLs, directly and through a proxy that loses connections."""

import asyncio
import contextlib
import itertools
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import psutil
import pytest

from nomadpy import sdk
from nomadpy.demo.client import until
from nomadpy.sdk import _transport
from nomadpy.sdk.testing import dev_agent
from tests.support.lossy_proxy import LossyProxy

pytestmark = [pytest.mark.real_time, pytest.mark.filterwarnings("error::nomadpy.sdk.NomadWarning")]

NOW = timedelta(0)


@pytest.fixture(scope="module")
def client():
    with dev_agent("acl { enabled = true }") as client:
        yield client


@pytest.fixture
def proxy(client):
    with contextlib.closing(LossyProxy(int(client.settings.address.rpartition(":")[2]))) as proxy:
        yield proxy


def through(proxy, client, **options):
    return sdk.Client(settings=client.settings._replace(address=proxy.address), **options)


def shell(name, script, task=None, **options):
    task = sdk.task(
        "t", ["/bin/sh", "-c", script], driver="raw_exec", cpu_mhz=10, memory_mb=200, **task or {}
    )
    return sdk.job(name, sdk.group("g", task), retry=False, **options)


def release(name, script, healthy_s=0.01, **options):
    update = sdk.update(
        min_healthy_time=timedelta(seconds=healthy_s), progress_deadline=NOW, **options
    )
    return shell(name, script, update=update)


@pytest.fixture(scope="module")
def tail(client):
    """A job that prints whatever is appended to its local/out."""
    job = shell(
        "tail", "touch local/out; exec tail -n +1 -f local/out", update=sdk.update(max_parallel=0)
    )
    client.wait(client.run(job))
    return job.id


def test_a_service_is_planned_updated_rolled_back_scaled_and_stopped(client):
    first, second = (release("shop/web", f"echo {text}; exec sleep 600") for text in ("v1", "v2"))
    progress, stale = [], client.plan(first)
    submitted = client.run(first, check_index=stale.index)
    client.wait(submitted, progress=progress.append)
    assert progress[-1] == "shop/web: healthy, 1 of 1 running"
    assert not client.plan(first).changed
    assert client.wait(client.run(first)).state == "healthy"
    with pytest.raises(sdk.ValidationError, match="no earlier release"):
        client.rollback(first.id)
    with pytest.raises(sdk.ConflictError):
        client.run(second, check_index=stale.index)
    client.wait(client.run(second))
    with pytest.raises(sdk.JobFailedError, match="replaced by version 1"):
        client.wait(submitted)
    rollback = client.rollback(first.id)
    client.wait(rollback)
    lines = itertools.islice(client.logs(first.id, follow=True), 3)
    assert [line.message for line in lines] == ["v1", "v2", "v1"]
    client.scale(first.id, "g", 2)
    assert client.wait(rollback).running == 2
    # The servers delete a purged job's allocations soon after they have finished.
    unfinished = {"filter": 'JobID == "shop/web" and ClientStatus != "complete"'}
    assert len(client.request("GET", "/v1/allocations", query=unfinished)) >= 2
    client.wait(client.stop(first.id, purge=True))
    assert client.request("GET", "/v1/allocations", query=unfinished) == []


def test_an_automatic_revert_is_not_mistaken_for_success(client):
    client.wait(client.run(release("revert", "exec sleep 600", auto_revert=True)))
    broken = client.run(release("revert", "exit 7", healthy_s=60, auto_revert=True))
    with pytest.raises(sdk.JobFailedError, match=r"version 1 failed.*code 7"):
        client.wait(broken)
    assert client.wait("revert").state == "healthy"
    with pytest.raises(sdk.JobFailedError, match="version 1 failed"):
        client.wait(broken)


def test_scaling_to_zero_completes_when_the_last_task_exits(client):
    script, task = "trap '' INT; echo ready; exec sleep 600", {"kill_timeout": timedelta(seconds=1)}
    client.wait(client.run(shell("zero", script, task, update=sdk.update(max_parallel=0))))
    next(client.logs("zero", follow=True))
    assert client.wait(client.scale("zero", "g", 0), timeout=timedelta(seconds=30)).running == 0
    assert [alloc.client_status for alloc in client.allocations("zero")] == ["complete"]


def unplaceable(name):
    return sdk.job(
        name, sdk.group("g", sdk.task("t", ["true"], driver="raw_exec", memory_mb=10**8))
    )


def test_plans_and_timeouts_explain_what_cannot_be_placed(client):
    assert "memory" in client.plan(unplaceable("huge")).problems[0]
    submitted = client.run(unplaceable("huge"))
    until(lambda: client.health("huge").state == "blocked", seconds=60, what="the evaluation")
    with pytest.raises(sdk.WaitTimeoutError, match="memory"):
        client.wait(submitted, timeout=NOW)


def test_a_dispatch_with_a_lost_response_runs_once_and_returns_exact_output(client, proxy):
    text = "{{ not a template }} {{{ ${HOME} ü\r\n"
    task = {
        "payload_file": "in",
        "files": [sdk.file("local/text", text), sdk.file("local/empty", "")],
    }
    script = "cat local/in; cat local/text local/empty >&2; exit $NOMAD_META_code"
    client.wait(client.run(shell("echo", script, task, type="batch", parameters=["code"])))
    proxy.lose_next_write_response()
    run = through(proxy, client).dispatch("echo", meta={"code": "3"}, payload=b"\xff\0")
    assert proxy.writes == 2
    assert [job.id for job in client.jobs(prefix="echo/")] == [run.job_id]
    assert client.result(run, check=False) == sdk.Output(3, b"\xff\0", text.encode())
    with pytest.raises(sdk.JobFailedError, match="code 3"):
        client.result(run)


@pytest.mark.parametrize(
    ("write", "read"),
    [
        (lambda c, text: c.put_key("once", text), lambda c: c.get_key("once").decode()),
        (
            lambda c, text: c.put_variable("once", {"k": text}),
            lambda c: c.get_variable("once")["k"],
        ),
        (
            lambda c, text: c.run(
                shell("once", "true", type="batch", parameters=[], meta={"k": text})
            ),
            lambda c: c.job("once").meta["k"],
        ),
    ],
)
def test_a_retry_does_not_overwrite_a_later_write(client, proxy, write, read):
    proxy.lose_next_write_response(then=lambda: write(client, "later"))
    write(through(proxy, client), "earlier")
    assert (proxy.writes, read(client)) == (2, "later")


def test_retried_edits_and_locks_do_not_conflict_with_themselves(client, proxy):
    lossy = through(proxy, client)
    proxy.lose_next_write_response()
    with lossy.lock("retried/lock", timeout=NOW, ttl=timedelta(hours=1)):
        with lossy.edit_variable("retried/data") as items:
            items["k"] = "v"
            proxy.lose_next_write_response()
        with lossy.edit_key("retried") as entry:
            entry.value = b""
            proxy.lose_next_write_response()
    assert (proxy.writes, client.get_variable("retried/data"), client.get_key("retried")) == (
        7,
        {"k": "v"},
        b"",
    )


def test_a_lock_release_is_retried(client, proxy):
    with through(proxy, client).lock("released", ttl=timedelta(hours=1)):
        proxy.lose_next_write_response()
    with client.lock("released", timeout=NOW):
        assert proxy.writes == 3


@pytest.mark.parametrize("output", ["", "a\r\n\nno newline"], ids=["silent", "output"])
def test_a_result_survives_garbage_collection_on_the_node(client, output):
    run = client.run(shell(f"collected-{len(output)}", f"printf '{output}'", type="batch"))
    client.wait(run)
    (alloc,) = client.allocations(run.job_id)
    client.request("GET", f"/v1/client/allocation/{alloc.id}/gc")
    with pytest.raises(sdk.NotFoundError, match="garbage collected"):
        client.request("GET", f"/v1/client/fs/ls/{alloc.id}")
    assert client.result(run) == sdk.Output(0, output.encode(), b"")
    for origin, expected in (("start", output[4:]), ("end", output[-4:])):
        query = {"task": "t", "type": "stdout", "plain": True, "origin": origin, "offset": 4}
        response = client._transport.get(f"/v1/client/fs/logs/{alloc.id}", query)
        assert response.body.decode() == expected


async def test_an_earlier_run_is_reported_with_a_warning_at_the_callers_line(client, proxy):
    job = shell("migration", "date +%N", type="sysbatch")
    proxy.lose_next_write_response()
    first = client.result(through(proxy, client).run(job))
    async with sdk.AsyncClient(settings=client.settings) as aio:
        with pytest.warns(sdk.NomadWarning, match="earlier run") as caught:  # noqa: PT031
            client.run(job)
            await aio.run(job)
            assert client.result(client.run(sdk.replace(job, priority=60))) == first
    # The garbage collector can add warnings about other tests' objects at any time.
    ours = [warning for warning in caught if warning.category is sdk.NomadWarning]
    assert [warning.filename for warning in ours] == [__file__] * 3
    assert client.result(client.run(sdk.replace(job, meta={"run": "2"}))) != first


def test_errors_say_whether_a_write_may_have_happened(client, proxy):
    lossy = through(proxy, client, retry_for=timedelta(seconds=0.3))
    # The API returns 500 for this, as it does for a write that timed out.
    with pytest.raises(sdk.ValidationError, match="not found"):
        lossy.dispatch("missing")
    proxy.lose_next_write_response()
    with pytest.raises(sdk.IndefiniteError):
        lossy.request("PUT", "/v1/var/doubt", {"Items": {"k": "v"}})
    assert proxy.writes == 2
    proxy.lose_next_write_response(then=proxy.close)
    with pytest.raises(sdk.IndefiniteError):
        lossy.put_key("doubt", "applied")
    with pytest.raises(sdk.UnreachableError):
        lossy.put_key("doubt", "not applied")
    assert client.get_key("doubt") == b"applied"


def test_missing_objects_and_permissions_are_definite_errors(client, tail):
    for call in (client.job, client.stop, client.wait, client.get_key, client.get_variable):
        with pytest.raises(sdk.NotFoundError):
            call("missing")
    with pytest.raises(sdk.NotFoundError):
        next(client.logs("missing", follow=True))
    assert client.instances("missing") == client.keys(prefix="missing") == []
    with pytest.raises(sdk.ValidationError, match="namespace"):
        client.run(sdk.replace(unplaceable("elsewhere"), namespace="other"))
    with pytest.raises(sdk.ValidationError, match="no topic"):
        next(client.events("Jobs"))
    with pytest.raises(sdk.ValidationError, match="TTL"), client.lock("short", ttl=NOW):
        pass
    anonymous = sdk.Client(settings=client.settings._replace(token=""))
    with pytest.raises(sdk.PermissionDeniedError, match="No token"):
        anonymous.put_key("k", "v")
    with pytest.raises(sdk.PermissionDeniedError):
        anonymous.exec(client.allocations(tail)[0], ["true"])


def test_exec_streams_more_than_the_socket_buffers_hold(client, tail):
    data = os.urandom(8 << 20)
    output = client.exec(tail, ["sh", "-c", "cat; echo done >&2; exit 4"], stdin=data)
    assert (output.exit_code, output.stderr, output.stdout == data) == (4, b"done\n", True)
    with pytest.raises(sdk.WaitTimeoutError):
        client.exec(tail, ["sleep", "60"], timeout=timedelta(seconds=0.2))


def test_logs_resume_without_gaps_or_duplicates(client, proxy, tail):
    with contextlib.closing(through(proxy, client).logs(tail, follow=True)) as lines:
        for batch in (["a", "a", "b"], ["a"], ["c", "c"]):
            client.exec(
                tail, ["sh", "-c", "cat >> local/out"], stdin="\n".join([*batch, ""]).encode()
            )
            assert [next(lines).message for _ in batch] == batch
            proxy.disconnect()
    last = list(client.logs(tail))[-1]
    assert [line.message for line in client.logs(tail, since=last.time)][-2:] == ["c", "c"]


def test_events_resume_without_gaps_or_duplicates(client, proxy):
    paths = [f"events/{number}" for number in range(3)]
    topics = [f"Variable:{path}" for path in paths]
    with contextlib.closing(through(proxy, client).events(*topics)) as events:
        for path in paths:
            client.put_variable(path, {"k": "v"})
            assert next(events).key == path
            proxy.disconnect()


def test_lists_span_pages(client, monkeypatch):
    monkeypatch.setattr(_transport, "PAGE_SIZE", 2)
    paths = [f"pages/{number}" for number in range(5)]
    for path in paths:
        client.put_variable(path, {"k": "v"})
    assert [variable.path for variable in client.variables(prefix="pages/")] == paths


def test_a_conflicting_edit_writes_nothing_and_reveals_nothing(client):
    with pytest.raises(sdk.ConflictError) as raised, client.edit_variable("edit") as items:
        client.put_variable("edit", {"k": "hunter2"})
        items["k"] = "stale"
    assert "hunter2" not in str(raised.value)
    with pytest.raises(sdk.ConflictError), client.edit_key("edit") as entry:
        client.put_key("edit", "first")
        entry.value = b"stale"
    with client.edit_variable("edit") as items, client.edit_key("edit") as entry:
        assert (items.pop("k"), entry.value) == ("hunter2", b"first")
        entry.value = None
    assert [*client.variables(prefix="edit"), *client.keys(prefix="edit")] == []


def test_a_lock_excludes_other_threads_and_orders_its_holders(client):
    def increment(_):
        with client.lock("counter") as lock, client.edit_key("counter") as entry:
            entry.value = (entry.value or b"") + b"."
            return lock.index, len(entry.value)

    with ThreadPoolExecutor(4) as pool:
        assert [count for _, count in sorted(pool.map(increment, range(8)))] == list(range(1, 9))
    with (
        client.lock("counter"),
        pytest.raises(sdk.ConflictError),
        client.lock("counter", timeout=NOW),
    ):
        pass


def test_a_lock_that_an_operator_released_is_reported_as_lost(client):
    with pytest.raises(sdk.LockLostError), client.lock("taken"):
        held = client.request("GET", "/v1/var/taken")["Lock"]
        client.request("PUT", "/v1/var/taken", {"Lock": held}, query={"lock-release": ""})


@pytest.mark.long
def test_a_lock_outlives_its_ttl_and_is_lost_before_anyone_else_gets_it(client, proxy, recwarn):
    with (
        pytest.raises(sdk.LockLostError),
        through(proxy, client).lock("cut", ttl=timedelta(seconds=10)) as lock,
    ):
        until(lambda: proxy.writes > 4, seconds=60, what="four renewals")
        assert lock.held
        proxy.close()
        with client.lock("cut") as successor:
            assert not lock.held
            assert successor.index > lock.index
    assert "Could not release" in str(recwarn.pop(sdk.NomadWarning).message)


@pytest.mark.parametrize("identity", [True, False])
def test_a_task_uses_its_workload_identity(client, identity):
    name = f"identity-{identity}"
    client.put_variable(f"nomad/jobs/{name}", {"k": "v"})
    code = f"from nomadpy import sdk; print(sdk.Client().get_variable('nomad/jobs/{name}'))"
    # The name makes the socket's path longer than a socket address.
    task = sdk.task("t" * 60, [sys.executable, "-c", code], driver="raw_exec", identity=identity)
    job = sdk.job(name, sdk.group("g", task), type="batch", retry=False)
    output = client.result(client.run(job), check=False)
    assert output.text == ("{'k': 'v'}\n" if identity else ""), output.stderr
    assert identity or b"identity { file = true }" in output.stderr


async def test_canceled_operations_release_their_threads_and_locks(client):
    async def hold():
        async with aio.lock("async"), aio.edit_key("async") as entry:
            entry.value = b"unfinished"
            holding.set()
            await asyncio.Event().wait()

    async def follow():
        async for _ in aio.events("Job:async"):
            following.set()

    def threads():
        return [
            thread
            for thread in threading.enumerate()
            if thread.name.startswith(("nomadpy-sdk", "nomadpy-lock"))
        ]

    holding, following = asyncio.Event(), asyncio.Event()
    async with sdk.AsyncClient(settings=client.settings) as aio, asyncio.TaskGroup() as group:
        submitted = await aio.run(unplaceable("async"))
        tasks = [group.create_task(call) for call in (hold(), follow(), aio.wait(submitted))]
        await holding.wait()
        await following.wait()
        assert [job.id async for job in aio.jobs(prefix="async")] == ["async"]
        assert threads()
        for task in tasks:
            task.cancel()
    until(lambda: not threads(), seconds=20, what="the threads to exit")
    async with aio.lock("async", timeout=NOW):
        assert await aio.keys(prefix="async") == []


@pytest.mark.long
def test_a_dev_agent_takes_configuration_and_stops_its_tasks(monkeypatch):
    monkeypatch.setenv("NOMAD_NAMESPACE", "production")
    with dev_agent("server { event_buffer_size = 1 }") as client:
        submitted = client.run(release("pid", "echo $$; exec sleep 600"))
        client.wait(submitted)
        process = psutil.Process(int(next(client.logs("pid", follow=True)).message))
        with pytest.raises(sdk.EventsGoneError):
            next(client.events(index=submitted.index))
    assert not process.is_running()
    with pytest.raises(sdk.UnreachableError, match=r"2-config\.hcl"), dev_agent("server {"):
        pass
