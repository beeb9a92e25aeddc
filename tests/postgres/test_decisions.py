"""The job, flags and decisions behind `nomadpy postgres`. tests/drill/test_postgres.py runs real databases."""

import configparser
import itertools
import os
import random
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.views import view
from nomadpy.cli.commands.postgres.lifecycle import _changes
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.local import hcl_job
from nomadpy.models.allocations.allocation import Allocation, AllocationListStub
from nomadpy.models.jobs.health import JobHealth
from nomadpy.postgres import control, job, members, record, status, volumes
from nomadpy.postgres.changes import Changes, restore_time, with_changes
from nomadpy.postgres.image.member import backups, configuration, monitor, rebuild, seed
from nomadpy.postgres.image.member.local import MemberError
from nomadpy.postgres.lifecycle import plan_start
from nomadpy.postgres.operations import plan_scale, switch_over
from nomadpy.server.cluster.drains.drain_order import _healthy_at_ns


def database(**fields):
    defaults = {"members": 3, "image": "pg:1", "node_pool": "default"}
    return msgspec.structs.replace(record.new("db", "default"), **defaults | fields)


def settings(stored):
    return {key: str(value) for key, value in msgspec.structs.asdict(stored).items()}


def parsed(stored):
    return hcl_job.parse(job.render(stored), "db.hcl", hcl_job.Variables({}))[0]


@pytest.fixture
def environment(monkeypatch):
    variables = {key: value for key, value in os.environ.items() if not key.startswith("AWS_")}
    variables |= {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "hidden"}
    monkeypatch.setattr(os, "environ", variables)
    return variables


def test_the_job_mounts_its_volumes_and_has_no_password():
    stored = database(backup="volume:nfs", retired_nodes="n1", allow_from="default/web")
    (group,) = parsed(stored)["TaskGroups"]
    assert {volume["Source"] for volume in group["Volumes"].values()} == {stored.id, "nfs"}
    passwords = [value for key, value in settings(stored).items() if key.endswith("password")]
    assert len(set(passwords)) == 4
    assert not any(password in job.render(stored) for password in passwords)


def test_new_settings_keep_the_users_edits():
    before = database(retired_nodes="n1")
    after = msgspec.structs.replace(before, retired_nodes="n2", backup="volume:nfs", members=2)
    edited, expected = parsed(before), parsed(after)
    for spec in (edited, expected):
        spec["TaskGroups"][0]["Constraints"].insert(0, {"LTarget": "${meta.ssd}"})
        spec["TaskGroups"][0]["Tasks"][0]["Env"]["TZ"] = "UTC"
    job._apply(parsed(after), edited)
    assert edited == expected


@pytest.mark.parametrize("members", [1, 2, 3])
def test_running_members_keep_their_volumes_and_at_most_one_is_spare(members):
    for in_use in itertools.permutations("abcde", members):
        active = set("fabcde") - set(volumes.retire("fabcde", members, in_use, {"f"}))
        assert set(in_use) <= active <= set("abcde")
        assert len(active) == {1: 1, 2: 3, 3: 4}[members]


@pytest.mark.parametrize(
    ("members", "replication", "expected"),
    [(3, "sync", [True, True]), (2, "sync", [True, False]), (3, "async", [False, False])],
)
def test_strict_mode_needs_three_members(members, replication, expected):
    stored = database(members=members, replication=replication)
    mode = configuration.replication_mode(settings(stored))
    assert [mode["synchronous_mode"], mode["synchronous_mode_strict"]] == expected
    # A synchronous replica has every acknowledged commit, however far behind it is.
    assert (mode["maximum_lag_on_failover"] > 1 << 40) == mode["synchronous_mode"]


def test_an_empty_volume_never_replaces_an_existing_database():
    values = settings(database(state="ready"))
    assert not seed.is_new(values)
    assert "bootstrap" not in configuration.patroni(values, "a", "10.0.0.1", 512, has_data=False)


@pytest.mark.parametrize(
    ("days", "timeline", "expected"),
    [(0.5, 10, ""), (0.5, 11, "diff"), (2, 10, "diff"), (8, 10, "full")],
)
def test_backups_are_due_daily_weekly_and_after_a_failover(days, timeline, expected):
    full = {"type": "full", "timestamp": {"stop": 0}, "archive": {"stop": "0000000A" + "0" * 16}}
    assert backups.due([full], timeline, days * 86400) == expected


def test_a_restore_never_guesses_between_databases_with_one_name():
    stanzas = ["db-11111111", "db-22222222", "db-old-33333333"]
    assert seed.choose_stanza("db-old", stanzas) == stanzas[2]
    assert seed.choose_stanza(stanzas[1], stanzas) == stanzas[1]
    with pytest.raises(MemberError, match=r"several databases.*db-11111111, db-22222222$"):
        seed.choose_stanza("db", stanzas)


def test_the_primary_reports_lost_and_lagging_replicas():
    values, current = settings(database()), {"sync": True, "lag_bytes": 0, "lag_s": 0}
    assert not monitor.replication_problems(values, {"a": current, "b": current})
    problems = monitor.replication_problems(values, {"a": current | {"lag_bytes": 1 << 30}})
    assert problems.keys() == {"replicas", "lag"}


def test_s3_settings_reach_pgbackrest(environment):
    environment["AWS_ENDPOINT_URL"] = "https://s3.example:9000/"
    stored = with_changes(database(), Changes(backup="s3://bucket/a/b/"))
    config = configparser.ConfigParser()
    config.read_string(configuration.pgbackrest(settings(stored)))
    values = [config["global"][f"repo1-{key}"] for key in ("s3-endpoint", "s3-bucket", "path")]
    assert values == ["s3.example:9000", "bucket", "/a/b"]


@pytest.mark.parametrize(
    ("flags", "variables", "error"),
    [
        ({"backup": "/srv/backups"}, {}, "volume register"),
        ({"backup": "s3://key:hidden@bucket"}, {}, "must be s3://"),
        ({}, {"AWS_SECRET_ACCESS_KEY": "hidden\ncmd=x"}, "one line"),
        ({}, {"AWS_SESSION_TOKEN": "hidden"}, "does not expire"),
        ({}, {"AWS_ENDPOINT_URL": "http://s3.example"}, "requires TLS"),
        ({}, {"AWS_CA_BUNDLE": "/dev/null"}, "no PEM certificate"),
        ({}, {"AWS_CA_BUNDLE": "/dev/zero"}, "larger than 1 MiB"),
        ({"members": 0}, {}, "from 1 to 7"),
        ({"replication": "fast"}, {}, "sync or async"),
    ],
)
def test_invalid_settings_are_rejected_without_showing_secrets(
    environment, flags, variables, error
):
    environment.update(variables)
    with pytest.raises(CliError, match=error) as raised:
        with_changes(database(), _changes(Options({"backup": "s3://bucket"} | flags)))
    assert "hidden" not in str(raised.value)


def test_a_restore_time_needs_a_zone_and_must_be_in_the_past():
    assert restore_time("2020-03-01 14:05:00.25+02") == "2020-03-01 12:05:00.250000+00"
    for value in ("2020-03-01 14:05", "9000-01-01T00:00Z", "0001-01-01T00:00+05", "", "today"):
        with pytest.raises(CliError, match="-to"):
            restore_time(value)


def test_any_image_name_stays_text_in_the_job():
    choose = random.Random(1).choices
    for _ in range(10):
        image = "".join(choose(['"', "\\", "\n", "${a}", "%{", "@id", "x"], k=6))
        assert (
            parsed(database(image=image))["TaskGroups"][0]["Tasks"][0]["Config"]["image"] == image
        )


@pytest.mark.parametrize(
    ("role", "oldest_wal", "advance", "rebuilt_at_s"),
    [
        ("replica", 900, 0, 10),
        ("replica", 0, 0, 130),
        ("replica", 900, 1, None),
        ("replica", None, 0, None),
        ("sync_standby", 900, 0, None),
    ],
)
def test_only_a_stalled_expendable_replica_is_rebuilt(
    monkeypatch, role, oldest_wal, advance, rebuilt_at_s
):
    cluster = {"members": [{"name": "a", "role": "leader"}, {"name": "b", "role": role}]}
    calls, now_s = {}, 0
    monkeypatch.setattr(rebuild, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(rebuild, "get", lambda path: cluster)
    monkeypatch.setattr(rebuild, "_oldest_wal", lambda leader: oldest_wal)
    monkeypatch.setattr(
        rebuild, "request", lambda path, *_, **__: (200, calls.setdefault(path, now_s))
    )
    member = monitor.Monitor("b", backups.Schedule())
    patroni = {"role": "replica", "state": "running"}
    monkeypatch.setattr(monitor, "get", lambda path: patroni)
    for now_s in range(0, 200, 10):
        patroni["xlog"] = {"replayed_location": 1 + now_s * advance}
        # Each failed attempt to stream is visible for an instant.
        patroni["replication_state"] = "streaming" if now_s % 20 else None
        assert "member" in member.observe(settings(database()))["problems"]
    assert calls.get("/reinitialize") == rebuilt_at_s


def test_a_drain_waits_only_for_the_check_that_every_member_can_pass():
    migrate = SimpleNamespace(health_check="checks", min_healthy_time=0, healthy_deadline=1)
    group, awaited = SimpleNamespace(migrate=migrate, tasks=[]), []
    for service in parsed(database())["TaskGroups"][0]["Services"]:
        rows = [SimpleNamespace(status="failure", tags=service.get("Tags"))]
        if _healthy_at_ns(
            SimpleNamespace(services_by_alloc={"a": rows}.get), group, Allocation(id="a")
        ):
            awaited.append(service["Name"])
    assert awaited == ["db-member"]


@pytest.mark.parametrize(
    ("message", "state"),
    [("no such file or directory", "starting"), ("No path to node n", "unreachable")],
)
def test_a_member_on_a_lost_host_is_not_shown_as_starting(monkeypatch, message, state):
    def not_found(*_, doing):
        raise ApiError(404, message, doing)

    monkeypatch.setattr(
        members, "Client", lambda *_, **__: SimpleNamespace(get=not_found, close=list)
    )
    alloc = {"ID": "a", "NodeID": "n", "NodeName": "db1", "ClientStatus": "running"}
    alloc["TaskStates"] = {job.TASK: {"State": "running"}}
    assert (
        members._member(SimpleNamespace(settings=None), view(AllocationListStub, alloc)).state
        == state
    )


@pytest.mark.parametrize(
    ("states", "is_stuck"),
    [
        (["disconnected", "not streaming"], True),
        (["disconnected", "disconnected"], False),
        (["disconnected", "not streaming", "running"], False),
        (["not streaming", "not streaming"], False),
    ],
)
def test_status_suggests_a_failover_only_if_the_other_members_are_lost(states, is_stuck):
    current = [members.Member(alloc_id=state, node_id="", node="", state=state) for state in states]
    advice = status._failover_advice(Call(Options({}), []).client, current, "async")
    assert any("patronictl failover" in line for line in advice) == is_stuck
    assert any("over 1 MiB behind" in line for line in advice) == is_stuck


def test_members_are_added_together_and_removed_one_at_a_time():
    assert [plan_scale(4, target) for target in (7, 4, 3, 1)] == [[7], [4], [3], [3, 2, 1]]


def test_starting_a_database_again_never_changes_its_settings():
    stored = database()
    assert plan_start(stored, Changes(cpu=7), is_deployed=False).database.cpu == 7 != stored.cpu
    with pytest.raises(CliError, match="other settings"):
        plan_start(stored, Changes(cpu=7), is_deployed=True)


def test_an_older_job_gets_new_checks_and_shared_memory_only_with_a_new_image():
    stored = database()
    older = parsed(stored)
    (group,) = older["TaskGroups"]
    group["Tasks"][0]["Config"]["shm_size"] = 256 << 20
    del group["Services"][-1], group["Services"][-1]["Checks"][4:], group["Services"][0]["Tags"][1]
    job._apply(parsed(stored), older)
    assert group["Tasks"][0]["Config"]["shm_size"] == 256 << 20
    stored.image = "pg:2"
    job._apply(parsed(stored), older)
    assert older == parsed(stored)


def test_a_database_whose_primary_does_not_respond_is_failing_before_its_checks_are():
    current = [
        members.Member(alloc_id="", node_id="", node="", state=state, can_take_over=True)
        for state in ("disconnected", "not streaming")
    ]
    assert status.observed_health(JobHealth(state="healthy"), current).state == "failing"
    assert not status._failover_advice(None, current, "sync")


def test_a_members_volume_opts_out_of_replicas(monkeypatch):
    monkeypatch.setattr(volumes, "wait_until_offered", Mock())
    client, stored = Mock(**{"put.return_value": {"Volume": {"NodeID": "n"}}}), database()
    volumes._create(client, stored, stored.id, {})
    assert client.put.call_args[0][1]["Volume"]["Replication"] == {"Enabled": False}


@pytest.mark.parametrize(
    ("connections", "at_own_limit", "problem"),
    [(96, [], ""), (97, [], "all 97 connection slots"), (5, ["shop"], "CONNECTION LIMIT of shop")],
)
def test_a_member_reports_why_new_connections_fail(connections, at_own_limit, problem):
    activity = {"connections": connections, "connection_limit": 97, "at_own_limit": at_own_limit}
    problems = monitor.activity_problems(activity | {"read_damage": False})
    assert problem in problems["connections"] if problem else not problems


@pytest.mark.parametrize("is_paused", [False, True])
def test_the_primary_reports_that_patroni_is_paused(monkeypatch, tmp_path, is_paused):
    patroni = {"role": "primary", "state": "running", "timeline": 1, "pause": is_paused}
    monkeypatch.setattr(monitor, "get", lambda _: patroni)
    monkeypatch.setattr(monitor, "REWINDING", tmp_path / "rewinding")
    monkeypatch.setattr(monitor, "Rebuilder", Mock())
    monkeypatch.setattr(monitor, "unarchived", Mock())
    monkeypatch.setattr(monitor.Monitor, "_is_cut_off", lambda *_: False)
    monkeypatch.setattr(monitor.Monitor, "_of_primary", lambda *_: {"problems": {}})
    problems = monitor.Monitor("member", Mock()).observe(settings(database()))["problems"]
    assert ("patronictl resume" in problems.get("configuration", "")) == is_paused


def test_the_reason_for_a_failed_start_comes_from_the_log():
    library = 'could not access file "x": No such file or directory'
    log = f"[7] FATAL:  {library}\n[7] LOG:  database system is shut down\n"
    assert status.start_error(log + "[9] FATAL:  the database system is starting up") == library
    assert not status.start_error(log + "[8] LOG:  database system is ready to accept connections")
    log += '[8] LOG:  invalid value for parameter "work_mem": "x"\n[8] FATAL:  configuration file "f" contains errors'
    assert "work_mem" in status.start_error(log)


@pytest.mark.parametrize(
    ("in_postgres", "in_patroni", "is_ready"),
    [(True, True, True), (True, None, True), (True, False, False), (False, True, False)],
)
def test_a_switchover_ends_when_patroni_knows_the_synchronous_replica(
    in_postgres, in_patroni, is_ready
):
    place = {"alloc_id": "", "node_id": "", "node": ""}
    replicas = {"b": members.Replica(sync=in_postgres, lag_bytes=0)}
    current = [
        members.Member(**place, name="a", state="running", role="primary", replicas=replicas),
        members.Member(**place, name="b", state="streaming", is_sync_standby=in_patroni),
    ]
    assert control.has_synchronous_replica(current) == is_ready


def pair(primary, replica, *, is_recorded):
    def member(name, **fields):
        return members.Member(alloc_id=name, node_id=name, node=name, name=name, **fields)

    replicas = {replica: members.Replica(sync=True, lag_bytes=0)}
    return [
        member(primary, state="running", role="primary", replicas=replicas),
        member(replica, state="streaming", is_sync_standby=is_recorded),
    ]


@pytest.mark.parametrize(("unrecorded_reads", "switches"), [(3, True), (100, False)])
def test_a_switchover_starts_when_patroni_knows_the_synchronous_replica(
    monkeypatch, unrecorded_reads, switches
):
    reads = itertools.count()
    started_after = []

    def read(*_):
        if started_after:
            return pair("b", "a", is_recorded=True)
        return pair("a", "b", is_recorded=next(reads) >= unrecorded_reads)

    def run(*_):
        started_after.append(next(reads))
        return 0

    monkeypatch.setattr(members, "read", read)
    monkeypatch.setattr(control, "poll", range)
    monkeypatch.setattr(control, "hint", lambda *_: "nomadpy postgres status db")
    if switches:
        switch_over(Mock(), database(), run)
        assert len(started_after) == 1
        assert started_after[0] > unrecorded_reads
    else:
        with pytest.raises(CliError, match="has no synchronous replica"):
            switch_over(Mock(), database(), run)
        assert not started_after


def test_a_switchover_starts_from_the_primary_that_a_failover_chose_during_its_wait(monkeypatch):
    states = iter([pair("a", "b", is_recorded=False)])
    started_in = []

    def read(*_):
        if started_in:
            return pair("c", "b", is_recorded=True)
        return next(states, pair("b", "c", is_recorded=True))

    def run(member, _):
        started_in.append(member.name)
        return 0

    monkeypatch.setattr(members, "read", read)
    monkeypatch.setattr(control, "poll", range)
    client = Mock()
    switch_over(client, database(), run)
    assert started_in == ["b"]
    client.report.assert_called_once_with("The primary moved from b to c.")
