"""The demo's job files agree with the code that submits them."""

import importlib
import sys
from importlib import resources

import pytest

from nomadpy.demo.application import JOBS, Ports, registration
from nomadpy.demo.show import INSTANCES, web_service


def test_every_job_file_is_submitted() -> None:
    files = (resources.files("nomadpy.demo.shop") / "jobs").iterdir()
    assert {file.name for file in files} == {f"{name}.hcl" for name in JOBS}


@pytest.mark.parametrize("name", JOBS)
def test_a_job_runs_its_program_with_this_interpreter_and_the_chosen_ports(name, monkeypatch):
    monkeypatch.setattr(sys, "executable", '/opt/my "venv"/python')
    ports = Ports(web=9000, api=9001, cache=9002)
    (group,) = registration(name, ports)["Job"]["TaskGroups"]
    (task,) = group["Tasks"]
    assert task["Config"]["command"] == sys.executable
    assert importlib.import_module(task["Config"]["args"][-1])
    for service in group.get("Services") or ():
        assert service["Proxy"]["Port"] == getattr(ports, service["Name"])
    for variable, value in (task.get("Env") or {}).items():
        if variable.endswith("_PORT"):
            assert value == str(getattr(ports, variable.removesuffix("_PORT").lower()))


def test_the_web_service_has_the_announced_instances_and_port() -> None:
    (group,) = web_service(9000)["TaskGroups"]
    assert (group["Count"], group["Services"][0]["Proxy"]["Port"]) == (INSTANCES, 9000)
