"""Which checks an external Consul may run, and the definitions that it gets."""

import pytest

from nomadpy.agent.consul.definitions import owned_alloc, service_definition
from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.agent.services.addresses import Place
from nomadpy.agent.services.check_rules import CheckSpec, first_record
from nomadpy.agent.services.checks import Check, Checks
from nomadpy.agent.services.mirror import MirroredService
from nomadpy.models.jobs.service import ReportedService, Service, ServiceCheck

SECOND = 10**9
ALLOC = "5c28b984-8ecf-a6ad-f93d-6d12cc03a23f"
CONTAINER = Place(host_ip="10.0.0.1", ports=[], driver=DriverNetwork(ip="172.17.0.2"), network=None)


def definition(address, kind="http"):
    block = ServiceCheck(name="up", type=kind, path="/x", interval=2 * SECOND, timeout=SECOND)
    spec = CheckSpec(
        id="f" * 64, service="web", alloc="a", task="t", address=address, port=80, definition=block
    )
    check = Check(
        spec,
        CONTAINER,
        record=first_record(spec, 0),
        began_s=0,
        script=None,
        changed=None,
        restart=None,
    )
    local = [] if Checks(None, None).is_reachable_from_host(check) else [check]
    row = ReportedService(id=f"_nomad-task-{ALLOC}-t-web-", service_name="web")
    return service_definition(MirroredService(row, Service(), "t", [check], local), "node")


def test_an_http_check_has_the_fields_that_nomad_sends():
    assert definition("172.17.0.2")["Checks"] == [
        {
            "CheckID": f"_nomadpy-check-{'f' * 40}",
            "Name": "up",
            "Interval": "2s",
            "Timeout": "1s",
            "HTTP": "http://172.17.0.2:80/x",
        }
    ]


@pytest.mark.parametrize(
    ("address", "kind"), [("10.0.0.1", "http"), ("10.0.0.1", "tcp"), ("", "script")]
)
def test_consul_never_runs_a_script_or_probes_a_port_that_the_task_does_not_own(address, kind):
    (check,) = definition(address, kind)["Checks"]
    assert set(check) == {"CheckID", "Name", "TTL"}


def test_a_node_owns_only_its_own_services():
    own_service = definition("172.17.0.2")
    assert owned_alloc(own_service, "node") == ALLOC
    assert owned_alloc(own_service, "another") is None
    assert owned_alloc({**own_service, "ID": f"_nomad-task-{ALLOC}-t-web-"}, "node") is None
