"""`nomadpy migrate-from` between two clusters with separate tokens and CAs, and from recordings of Nomad."""

import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

import pytest

from nomadpy.cli.main import main
from nomadpy.migration import reading
from nomadpy.migration.job_location import JobLocation
from tests.support.real_cluster import Json, RealCluster, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SECRET = "hunter2 é\n"
SLEEP = shell("exec sleep 600")


@pytest.fixture(scope="module")
def old() -> Iterator[RealCluster]:
    with real_cluster(servers=1, clients=1, acl=True) as running:
        yield running


@pytest.fixture(scope="module")
def new() -> Iterator[RealCluster]:
    with real_cluster(servers=1, clients=1, acl=True) as running:
        yield running


class Report(NamedTuple):
    """results, notes: by "KIND NAME"."""

    status: int
    results: dict[str, str]
    notes: dict[str, str]
    error: str


Migrate = Callable[..., Report]


@pytest.fixture
def migrate(
    new: RealCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Migrate:
    monkeypatch.setattr(reading, "PAGE_ROWS", 2)
    for name, value in new.environment(new.servers[0]).items():
        monkeypatch.setenv(name, value)

    def run(*words: str) -> Report:
        status = main(["migrate-from", "-json", *words])
        out, error = capsys.readouterr()
        assert "hunter2" not in out + error
        rows = {f"{r['Kind']} {r['Name']}": r for r in (json.loads(out)["Objects"] if out else [])}
        results = {key: row["Result"] for key, row in rows.items()}
        return Report(status, results, {k: " ".join(r["Notes"]) for k, r in rows.items()}, error)

    return run


def source(old: RealCluster, namespace: str) -> list[str]:
    """Create a namespace in the old cluster, and return the arguments that copy it."""
    old.any_api.put("/v1/namespace", {"Name": namespace})
    settings = old.environment(old.servers[0])
    return [
        settings["NOMAD_ADDR"],
        f"-source-ca-cert={settings['NOMAD_CACERT']}",
        f"-source-client-cert={settings['NOMAD_CLIENT_CERT']}",
        f"-source-client-key={settings['NOMAD_CLIENT_KEY']}",
        f"-source-token={old.token}",
        f"-source-namespace={namespace}",
    ]


def fill(old: RealCluster, directory: Path) -> None:
    def put(path: str, **body: Any) -> None:
        old.any_api.put(path, body, namespace="shop")

    put("/v1/node/pool/gpu", Name="gpu", Meta={"a": "b"})
    put("/v1/quota/small", Name="small", Limits=[{"Region": "global", "RegionLimit": {"CPU": 900}}])
    put("/v1/namespace", Name="shop", Quota="small")
    put("/v1/acl/policy/read", Name="read", Rules='namespace "shop" { policy = "read" }')
    put("/v1/acl/role", Name="readers", Policies=[{"Name": "read"}])
    for number in range(5):
        put(f"/v1/var/app/{number}", Items={"password": SECRET})
    (node,) = old.any_api.get("/v1/nodes")
    modes = [{"AttachmentMode": "file-system", "AccessMode": "single-node-writer"}]
    volume = {"NodeID": node["ID"], "RequestedCapabilities": modes}
    put("/v1/volume/host/create", Volume={**volume, "Name": "made", "PluginID": "mkdir"})
    put("/v1/volume/host/register", Volume={**volume, "Name": "known", "HostPath": str(directory)})
    for spec in (
        job("web", group(SLEEP, Scaling={"Min": 1, "Max": 5})),
        job("db", group(SLEEP, Volumes={"data": {"Type": "host", "Source": "made"}})),
        job("once?#é", group(SLEEP), kind="batch", NodePool="gpu"),
        job("etl", group(SLEEP), kind="batch", NodePool="gpu", ParameterizedJob={}),
    ):
        put("/v1/jobs", Job=spec)
    put("/v1/job/etl/dispatch")


def test_a_dry_run_predicts_the_copy_and_a_second_copy_changes_nothing(
    old: RealCluster, new: RealCluster, migrate: Migrate, tmp_path: Path
) -> None:
    words = source(old, "shop")
    fill(old, tmp_path)
    dry = migrate(*words, "-dry-run")
    assert new.any_api.send("GET", "/v1/namespace/shop").status == 404
    assert migrate(*words) == dry
    assert dry.status == 0, dry.notes
    created = {name for name, result in dry.results.items() if result == "created"}
    assert len(created) == 16
    assert set(dry.results) - created == {
        "job etl/*",
        "token Bootstrap Token",
        "scheduler-config cluster",
    }
    assert new.any_api.get("/v1/var/app/4", namespace="shop")["Items"] == {"password": SECRET}
    assert new.any_api.get("/v1/acl/role/name/readers")["Policies"] == [{"Name": "read"}]
    stopped = {row["ID"]: row["Stop"] for row in new.any_api.get("/v1/jobs", namespace="shop")}
    assert stopped == dict.fromkeys(["web", "etl", "db", "once?#é"], True)
    assert migrate(*words, "-start").status == 0
    stopped = {row["ID"]: row["Stop"] for row in new.any_api.get("/v1/jobs", namespace="shop")}
    assert stopped == {"web": False, "etl": False, "db": True, "once?#é": True}
    new.command(new.servers[0], "job", "start", "-namespace=shop", "db")
    assert new.any_api.get("/v1/job/db", namespace="shop")["Status"] == "running"
    rerun = migrate(*words, "-overwrite")
    assert {rerun.results[name] for name in created} == {"unchanged"}, rerun.notes
    moved = migrate(*words, "-only=volume", "-node=client-1=absent")
    assert "-node client-1=NAME" in moved.notes["volume made on client-1"]


def test_destination_changes_are_kept_without_overwrite(
    old: RealCluster, new: RealCluster, migrate: Migrate
) -> None:
    words = [*source(old, "later"), "-only=namespace,variable,job"]
    old.any_api.put("/v1/jobs", {"Job": job("api", group(SLEEP, count=0))}, namespace="later")
    old.any_api.put("/v1/var/key", {"Items": {"a": SECRET}}, namespace="later")
    for flags, stopped in (([], True), (["-start"], False), (["-stopped"], False)):
        assert migrate(*words, *flags).status == 0
        assert new.any_api.get("/v1/job/api", namespace="later")["Stop"] is stopped
    new.any_api.delete("/v1/job/api", namespace="later")
    old.any_api.put("/v1/jobs", {"Job": job("api", group(SLEEP))}, namespace="later")
    locked = {"Items": {"b": SECRET}, "Lock": {"TTL": "10m"}}
    new.any_api.put("/v1/var/key", locked, namespace="later", **{"lock-acquire": ""})
    kept = migrate(*words)
    assert kept.status == 2
    assert "with different Items" in kept.notes["variable key"]
    assert 'with different group "group"' in kept.notes["job api"]
    assert "locked in the destination" in migrate(*words, "-overwrite").notes["variable key"]
    migrated = new.any_api.get("/v1/job/api", namespace="later")
    assert (migrated["Stop"], migrated["TaskGroups"][0]["Count"]) == (True, 1)


def test_source_errors_mention_the_source_flags(old: RealCluster, migrate: Migrate) -> None:
    words = source(old, "shy")
    assert "-source-ca-cert" in migrate(words[0]).error
    assert "NOMAD_SOURCE_TOKEN" in migrate(*words[:4]).error
    assert 'Namespace "typo" not found' in migrate(*words, "-source-namespace=typo").error
    assert "with no username" in migrate(words[0].replace("//", "//me:hunter2@")).error
    rules = 'namespace "shy" { capabilities = ["read-logs"] }'
    old.any_api.put("/v1/acl/policy/shy", {"Name": "shy", "Rules": rules})
    token = old.any_api.put("/v1/acl/token", {"Type": "client", "Policies": ["shy"]})["SecretID"]
    weak = migrate(*words, f"-source-token={token}", "-only=job")
    assert (weak.status, weak.results) == (2, {"* *": "not taken", "job *": "not taken"})


def test_the_scheduler_configuration_changes_only_with_its_own_flag(
    old: RealCluster, new: RealCluster, migrate: Migrate
) -> None:
    words = [*source(old, "memory"), "-only=scheduler-config,namespace,job", "-stopped"]
    path = "/v1/operator/scheduler/configuration"
    config = old.any_api.get(path)["SchedulerConfig"]
    new.any_api.put(path, config | {"MemoryOversubscriptionEnabled": False})
    task = SLEEP | {"Resources": {"CPU": 20, "MemoryMB": 32, "MemoryMaxMB": 256}}
    old.any_api.put("/v1/jobs", {"Job": job("cache", group(task, count=0))}, namespace="memory")
    old.any_api.put(path, old.any_api.get(path)["SchedulerConfig"] | {"PauseEvalBroker": True})
    try:
        assert "killed above 32 MiB" in migrate(*words, "-dry-run").notes["job cache"]
        assert "memory" not in migrate(*words, "-dry-run", "-scheduler-config").notes["job cache"]
        assert migrate(*words, "-overwrite").results["scheduler-config cluster"] == "skipped"
        assert migrate(*words, "-scheduler-config").results["scheduler-config cluster"] == "updated"
        copied = new.any_api.get(path)["SchedulerConfig"]
        assert (copied["MemoryOversubscriptionEnabled"], copied["PauseEvalBroker"]) == (True, False)
    finally:
        for cluster in (old, new):
            cluster.any_api.put(path, config)


def test_a_dry_run_judges_variables_by_the_policies_that_it_would_copy(
    old: RealCluster, migrate: Migrate
) -> None:
    words = [*source(old, "bound"), "-dry-run"]
    rules = 'namespace "bound" { variables { path "open/*" { capabilities = ["read"] } } }'
    policy = {"Name": "bound", "Rules": rules, "JobACL": {"Namespace": "bound", "JobID": "app"}}
    old.any_api.put("/v1/acl/policy/bound", policy)
    for path in ("open/present", "closed"):
        old.any_api.put(f"/v1/var/{path}", {"Items": {"a": SECRET}}, namespace="bound")
    text = "".join(f'{{{{ nomadVar "{p}" }}}}' for p in ("open/present", "open/absent", "closed"))
    task = SLEEP | {"Templates": [{"DestPath": "local/a", "EmbeddedTmpl": text}]}
    old.any_api.put("/v1/jobs", {"Job": job("app", group(task, count=0))}, namespace="bound")
    notes = migrate(*words).notes["job app"]
    assert "open/present" not in notes
    assert 'variable "open/absent" does not exist' in notes
    assert 'not permitted to read variable "closed"' in notes


def test_a_token_is_copied_only_on_request_and_with_the_same_access(
    old: RealCluster, new: RealCluster, migrate: Migrate
) -> None:
    words = [*source(old, "ci"), "-only=policy,role,token"]
    for cluster, level in ((old, "read"), (new, "write")):
        rules = f'namespace "ci" {{ policy = "{level}" }}'
        cluster.any_api.put("/v1/acl/policy/ci", {"Name": "ci", "Rules": rules})
    old.any_api.put("/v1/acl/role", {"Name": "ci", "Policies": [{"Name": "ci"}]})
    body = {"Name": "ci", "Type": "client", "Roles": [{"Name": "ci"}]}
    token = old.any_api.put("/v1/acl/token", body)
    reports = [migrate(*words, *flags) for flags in ([], ["-tokens"], ["-tokens", "-overwrite"])]
    assert [report.results["token ci"] for report in reports] == ["skipped", "not taken", "created"]
    assert token["SecretID"] not in repr(reports)
    copied = new.any_api.get(f"/v1/acl/token/{token['AccessorID']}")
    assert copied["SecretID"] == token["SecretID"]
    old.any_api.delete(f"/v1/acl/token/{token['AccessorID']}")


@pytest.mark.usefixtures("migrate")
def test_a_move_changes_no_running_job_unless_it_can_work(
    old: RealCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["migrate-from", *source(old, "stay"), "-only=namespace"]
    cases = {
        "-data-ready": job("db", group(SLEEP, EphemeralDisk={"Sticky": True})),
        "would repeat its work": job("once", group(SLEEP), kind="batch"),
        "cannot be placed here": job("far", group(SLEEP), Datacenters=["elsewhere"]),
    }
    for advice, spec in cases.items():
        old.any_api.put("/v1/jobs", {"Job": spec}, namespace="stay")
        assert main([*words, "-move", spec["ID"]]) == 1
        assert advice in capsys.readouterr().err
        assert not old.any_api.get(f"/v1/job/{spec['ID']}", namespace="stay")["Stop"]


@pytest.mark.usefixtures("migrate")
def test_a_moved_schedule_waits_for_a_source_whose_clock_is_ahead(
    old: RealCluster, new: RealCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    words = ["migrate-from", *source(old, "skew"), "-only=namespace", "-move=tick"]
    schedule = {"Enabled": True, "SpecType": "cron", "Specs": ["* * * * * * *"]}
    spec = job("tick", group(shell("true")), kind="batch", Periodic=schedule)
    old.any_api.put("/v1/jobs", {"Job": spec}, namespace="skew")
    real_now_ns, source_times_s = JobLocation.now_ns, []

    def now_ns(location: JobLocation) -> int:
        if location.label == "here":
            return real_now_ns(location)
        source_times_s.append(real_now_ns(location) // 10**9 + 3)
        return source_times_s[-1] * 10**9

    monkeypatch.setattr(JobLocation, "now_ns", now_ns)
    assert main(words) == 0
    new.any_api.delete("/v1/job/tick", namespace="skew")
    runs = new.any_api.get("/v1/jobs", namespace="skew", prefix="tick/")
    assert min(int(run["ID"].rpartition("-")[2]) for run in runs) > max(source_times_s)


def recording(subject: str, name: str) -> Any:
    lines = (Path(__file__).parents[1] / f"wire/reference/{subject}.jsonl").read_text().splitlines()
    return next(
        entry["response"]["body"] for entry in map(json.loads, lines) if entry["name"] == name
    )


class Recorded(HTTPServer):
    """Replays a real Nomad's responses. Job and pool lists are assembled from individual responses."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Replay)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.next_token = ""
        self.tokens: set[str | None] = set()
        pool = recording("nodes", "pool-read") | {"Name": "recorded"}
        namespaces = [*recording("namespaces", "list"), recording("namespaces", "read")]
        self.responses: Json = {
            "/v1/namespaces": namespaces,
            **{f"/v1/namespace/{namespace['Name']}": namespace for namespace in namespaces},
            "/v1/node/pools": [*recording("nodes", "pools"), pool],
            "/v1/node/pool/recorded": pool,
            "/v1/acl/policies": recording("access_control", "policies"),
            "/v1/acl/policy/readonly": recording("access_control", "policy"),
            "/v1/vars": recording("variables", "list"),
            "/v1/var/app/config": recording("variables", "read"),
            "/v1/jobs": [],
            "/v1/volumes": None,  # an empty body, as from Nomad 1.3
        }

    def add(self, spec: Json) -> None:
        self.responses["/v1/jobs"].append(spec)
        self.responses[f"/v1/job/{spec['ID']}"] = spec


class Replay(BaseHTTPRequestHandler):
    server: Recorded

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        self.server.tokens.add(self.headers["X-Nomad-Token"])
        is_other_namespace = parse_qs(url.query).get("namespace", ["default"]) != ["default"]
        self.send_response_only(200 if url.path in self.server.responses else 404)
        self.send_header("X-Nomad-NextToken", self.server.next_token)
        self.end_headers()
        body = [] if is_other_namespace else self.server.responses.get(url.path)
        self.wfile.write(b"" if body is None else json.dumps(body).encode())


@pytest.fixture
def nomad() -> Iterator[Recorded]:
    with Recorded() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def test_recorded_nomad_objects_are_copied_and_then_unchanged(
    nomad: Recorded, migrate: Migrate
) -> None:
    for subject, names in {
        "jobs": ["read"],
        "batch": ["job", "sysbatch-job"],
        "dispatch": ["read", "child", "periodic-read"],
        "services_and_search": ["job", "job-scaled"],
    }.items():
        for name in names:
            nomad.add(recording(subject, name) | {"Region": "europe"})
    first, second = migrate(nomad.url, "-stopped"), migrate(nomad.url, "-stopped")
    assert (first.status, second.status) == (0, 0), second.notes
    assert list(first.results.values()).count("created") == 11
    assert set(second.results.values()) == {"unchanged", "skipped"}
    assert nomad.tokens == {None}


def test_invalid_jobs_are_named_and_consul_jobs_are_copied(
    nomad: Recorded, new: RealCluster, migrate: Migrate
) -> None:
    base = recording("services_and_search", "job")
    (base_group,) = base["TaskGroups"]
    consul = {"LTarget": "${attr.consul.version}", "RTarget": ">= 1.8.0", "Operand": "semver"}
    changes = {
        "negative": {"Count": -1},
    }
    for word, change in changes.items():
        nomad.add(base | {"ID": word, "TaskGroups": [base_group | change]})
    report = migrate(nomad.url, "-only=job", "-dry-run")
    assert set(report.results.values()) == {"not taken"}
    assert [word for word in changes if word not in report.notes[f"job {word}"]] == []
    classic = {"Services": [{"Name": "a", "Provider": "consul"}], "Constraints": [consul]}
    nomad.add(base | {"ID": "classic", "TaskGroups": [base_group | classic]})
    migrate(nomad.url, "-only=job", "-stopped")
    (copied,) = new.any_api.get("/v1/job/classic")["TaskGroups"]
    assert copied["Services"][0]["Provider"] == "consul"
    assert "attr.consul" not in json.dumps(copied)
    migrate(nomad.url, "-only=job", "-stopped", "-overwrite", "-consul-services")
    assert "consul" not in json.dumps(new.any_api.get("/v1/job/classic")["TaskGroups"])


def test_a_misbehaving_source_aborts_with_a_partial_report(
    nomad: Recorded, migrate: Migrate
) -> None:
    nomad.responses["/v1/vars"] = "<html>"
    report = migrate(nomad.url, "-dry-run")
    assert (report.status, report.results["namespace default"]) == (1, "unchanged")
    assert "/v1/vars did not return a Nomad API response" in report.error
    nomad.next_token = "again"
    assert "is stuck in a loop" in migrate(nomad.url).error


def test_a_connect_service_admits_only_the_jobs_that_have_it_as_an_upstream(
    old: RealCluster, new: RealCluster, migrate: Migrate
) -> None:
    arguments = source(old, "mesh")
    upstream = {"Proxy": {"Upstreams": [{"DestinationName": "ledger", "LocalBindPort": 5432}]}}
    for name, sidecar in (("ledger", {}), ("billing", upstream)):
        service = {"Name": name, "PortLabel": "80", "Connect": {"SidecarService": sidecar}}
        tasks = group(
            shell("sleep 600"), Count=0, Networks=[{"Mode": "bridge"}], Services=[service]
        )
        old.any_api.put("/v1/jobs", {"Job": job(name, tasks) | {"Namespace": "mesh"}})
    migrate(*arguments)
    for name, callers in (("ledger", ["mesh/billing"]), ("billing", [])):
        [copied] = new.any_api.get(f"/v1/job/{name}", namespace="mesh")["TaskGroups"]
        assert copied["Services"][0]["Proxy"]["Allow"] == callers
