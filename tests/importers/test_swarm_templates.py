"""Swarm's templates and names. tests/compare/swarm/ checks the same against a real Swarm."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.dns.directory import Directory
from nomadpy.importers.compose.swarm.evaluation import UnconvertibleError, evaluate
from nomadpy.importers.model import MARK
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.record import Record
from tests.support.import_samples import imported

SLOT_VOLUME = {"data": {"name": "data-{{.Task.Slot}}"}}


def convert(service, deployed=None, *, routed=True, compose=False, files=None, **sections):
    """deployed: the API form of the stack's current job."""
    service = {"image": "i", "restart": "always", "deploy": {"replicas": 2}, **service}
    options = {"joins_network": lambda *_: routed, "compose_semantics": compose}
    if deployed:
        sources = (deployed["TaskGroups"][0].get("Volumes") or {}).values()
        volumes = [{"Name": request["Source"]} for request in sources]
        state = StackState("s", "default", {"s-db": deployed}, volumes, Record())
        options["storage"] = lambda _: StackStorage(state.deployed())
    text = json.dumps({"services": {"db": service}, **sections})
    return imported("compose", text, files=files, options=options)


def job_of(result):
    return result.stack.jobs[0].job


def reasons(result):
    return " ".join(row.reason for row in result.report)


def volumes_of(result):
    return {name: request.per_alloc for name, request in (result.group().volumes or {}).items()}


@pytest.mark.parametrize(
    ("template", "value"),
    [
        ("{{.Task.Slot}}", "${nomadpy.slot}"),
        ("a {{- .Service.Name -}} b", "as_dbb"),
        ('{{printf "%s:%d" .Node.Hostname 80}}', None),
        ('{{printf "%s:%v" .Node.Hostname 80}}', "${node.unique.name}:80"),
        ('{{if eq .Node.Platform.OS "linux"}}y{{end}}{{index .Service.Labels "x"}}', "y"),
        ('{{if eq .Task.Slot "1"}}primary{{end}}', None),
        ("{{slice .Task.ID 0 8}}", None),
        ("{{index .Task.Slot 0}}", None),
        ("{{.Task.Slots}}", None),
        ("{{.Service.Name.upper}}", None),
        ('{{"\\x00secret.a.b\\x00"}}', None),
        ("hunter2{{", None),
    ],
)
def test_a_template_is_expanded_or_fails_strict(template, value):
    result = convert({"environment": {"V": template}})
    assert result.group().tasks[0].env["V"] == (value or template)
    assert result.missing == ([] if value else ["services.db.environment.V"])
    assert "hunter2" not in reasons(result)


def test_env_files_are_expanded_only_as_in_swarm():
    service, files = {"env_file": "e"}, {"e": "V={{.Service.Name}}"}
    assert convert(service, files=files).env()["V"] == "s_db"
    assert convert(service, files=files, compose=True).env()["V"] == "{{.Service.Name}}"


def test_compose_leaves_an_applications_template_alone():
    result = convert({"environment": {"RULE": "{{ normalize .Name }}"}}, compose=True)
    assert (result.env()["RULE"], result.missing) == ("{{ normalize .Name }}", [])


@pytest.mark.parametrize(
    ("definition", "volumes", "is_exact"),
    [
        ({"name": "data-{{.Task.Slot}}"}, {"data-slot": True}, True),
        ({"name": '{{join "_" .Service.Name .Task.Slot}}'}, {"s-db-slot": True}, True),
        ({"name": "{{.Node.Hostname}}-{{.Task.Slot}}"}, {"node-slot": True}, True),
        ({"name": "{{.Service.Name}}"}, {"s-db": False}, True),
        ({"name": "{{.Task.Name}}"}, {}, True),
        ({"name": "data-{{.Task.Slot}}", "external": True}, {"data-slot": True}, False),
        ({"name": "data-{{.Node.ID}}"}, {"data-node": False}, False),
        ({"name": "{{len .Task.Slot}}"}, {"len-task-slot-slot": True}, False),
    ],
)
def test_replicas_never_share_a_volume_that_swarm_separates(definition, volumes, is_exact):
    result = convert({"volumes": ["data:/data"]}, volumes={"data": definition})
    assert volumes_of(result) == volumes
    assert any(row.stops for row in result.report) != is_exact


def test_a_global_service_has_its_slots_volume_on_every_node():
    result = convert({"volumes": ["data:/d"], "deploy": {"mode": "global"}}, volumes=SLOT_VOLUME)
    assert volumes_of(result) == {"data-node": False}
    assert result.stack.volumes[0].everywhere


def test_one_slots_volume_cannot_be_mounted_by_name():
    volumes = SLOT_VOLUME | {"first": {"name": "data-1"}}
    result = convert({"volumes": ["data:/data", "first:/first"]}, volumes=volumes)
    assert [row.path for row in result.report if row.stops] == ["volumes.first.name"]


def test_each_slot_gets_its_own_host_path():
    result = convert({"volumes": ["/srv/{{.Task.Slot}}:/data"]})
    assert result.group().tasks[0].config["volumes"] == ["/srv/${nomadpy.slot}:/data"]
    assert "swarm-templates" in [rule.r_target for rule in result.group().constraints]


def test_a_secret_in_a_templated_config_stays_out_of_the_job():
    result = convert(
        {"configs": ["login"], "secrets": ["password"]},
        files={"login": '{{secret "password"}}!', "password": "hunter2"},
        configs={"login": {"file": "login", "template_driver": "golang"}},
        secrets={"password": {"file": "password"}},
    )
    assert "hunter2" not in result.stack.jobs[0].text
    assert "hunter2!" in result.stack.variables[0].imported.values()


def test_a_deployed_service_keeps_its_numbering_and_its_shared_volume():
    environment = {"ID": "{{.Task.Slot}}", "NAME": "{{.Service.Name}}"}
    service = {"environment": environment, "volumes": ["data:/data"]}
    released = job_of(
        convert({"volumes": ["data:/data"]}, volumes={"data": {"name": "data-task-slot"}})
    )
    task = released["TaskGroups"][0]["Tasks"][0]
    task["Env"] = {"ID": "${NOMAD_ALLOC_INDEX}", "NAME": "${NOMAD_JOB_NAME}"}
    result = convert(service, released, volumes=SLOT_VOLUME)
    assert job_of(result) == released
    assert "keeps slots that start at 0" in reasons(result)
    assert "all replicas share it" in reasons(result)


@pytest.mark.parametrize("routed", [False, True])
def test_a_second_deployment_changes_nothing(routed):
    service = {
        "hostname": "zk{{.Task.Slot}}",
        "expose": ["2181"],
        "environment": {"ID": "{{.Task.Name}}", "PEERS": "tasks.s_db"},
        "volumes": ["data:/data", "/srv/{{.Task.Slot}}:/logs"],
    }
    first = job_of(convert(service, routed=routed, volumes=SLOT_VOLUME))
    assert job_of(convert(service, first, routed=routed, volumes=SLOT_VOLUME)) == first


def test_outside_the_cluster_network_names_are_in_etc_hosts():
    result = convert({"hostname": "zk{{.Task.Slot}}", "expose": ["2181"]}, routed=False)
    names = [entry.partition(":")[0] for entry in result.group().tasks[0].config["extra_hosts"]]
    assert names == ["db", "tasks.db", "s_db", "tasks.s_db", "zk${nomadpy.slot}", "zk1", "zk2"]


@pytest.mark.parametrize(
    "service",
    [{"hostname": "zk{{.Task.Slot}}"}, {"hostname": "{{.Node.Hostname}}", "expose": ["80"]}],
)
def test_a_hostname_that_cannot_resolve_fails_strict(service):
    report = convert(service, routed=False).report
    assert [row.path for row in report if row.stops] == ["services.db.hostname"]


def test_a_deployed_stack_is_not_replaced_for_names_that_it_does_not_use():
    released = job_of(convert({"expose": ["80"]}, routed=False))
    config = released["TaskGroups"][0]["Tasks"][0]["Config"]
    config["extra_hosts"] = [entry for entry in config["extra_hosts"] if "s_db" not in entry]
    assert job_of(convert({"expose": ["80"]}, released, routed=False)) == released


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("my_shop_api.my-shop", ["10.9.0.1"]),
        ("my_shop_api.other", ["10.9.0.1"]),
        ("tasks.my_shop_api.my-shop", ["10.1.0.1", "10.1.0.2"]),
        ("zk2.my-shop", ["10.1.0.2"]),
        ("zk2.other", None),
        ("my-shop-api.other", None),
    ],
)
def test_full_names_and_hostnames_resolve(name, addresses):
    instances = [
        ProxiedInstance(
            id="",
            port=0,
            address="192.0.2.1",
            alloc_address=f"10.1.0.{slot}",
            tags=[f"nomadpy.alias=ZK{slot}.my-shop"],
        )
        for slot in (1, 2)
    ]
    service = ProxiedService(
        namespace="default", name="my-shop-api", virtual_address="10.9.0.1", instances=instances
    )
    entry = Directory([service]).find("virtual", (*name.split("."), "default"), "")
    assert (entry and [place.address for place in entry.places]) == addresses
    assert Directory([service]).find("virtual", (*name.split("."), "team"), "") is None


WORDS = '{{ }} . .Slot | ( ) "%5s" "%s" "\\x00" 1 -1 nil if end range with printf print index len slice join eq html call'


@given(st.lists(st.sampled_from(WORDS.split()), max_size=8))
def test_no_template_crashes_or_damages_a_placeholder(words):
    try:
        output = evaluate("{{" + " ".join(words) + "}}", {"Slot": f"{MARK}slot{MARK}"}, {})
    except UnconvertibleError:
        return
    assert MARK not in output.replace(f"{MARK}slot{MARK}", "")


@pytest.mark.parametrize(
    "text",
    [
        "{{range 100000}}x{{end}}",
        "{{range 9000}}" + "x" * 1200 + "{{end}}",
        "{{1}}" + "x" * (2 << 20),
        *(
            '{{$a := "<<"}}{{range 21}}{{$a = ' + call + "}}{{end}}"
            for call in ("print $a $a", "println $a $a", 'printf "%s%s" $a $a', 'join "" $a $a')
        ),
    ],
    ids=range(7),
)
def test_a_template_that_exceeds_a_limit_says_so(text):
    with pytest.raises(UnconvertibleError, match="limited to 1 MiB"):
        evaluate(text, {}, {})
