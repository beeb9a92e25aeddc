"""Job commands that are given a stack, or one of its jobs."""

import pytest

from tests.support.cli.faking import fake_agent, run

STACKS = {"shop-web": "shop", "shop-db": "shop", "blog-web": "blog", "api": "files", "plain": ""}


def list_jobs(query, _):
    return [
        {"ID": name, "Namespace": "default", "Type": "service", "Status": "running"}
        | ({"Meta": {"nomadpy_stack": stack}} if stack and "meta" in query else {})
        for name, stack in STACKS.items()
        if name.startswith(query.get("prefix", ""))
    ]


@pytest.mark.parametrize("name", ["shop", "blog", "files", "sho", "typo"])
def test_stopping_a_stack_points_to_down(name, monkeypatch, capsys):
    monkeypatch.setattr("builtins.input", lambda _: "n")
    with fake_agent({"GET /v1/jobs": list_jobs}, monkeypatch):
        error = run(capsys, "stop", name)[2]
    assert ("nomadpy down" in error) == (name in STACKS.values())


@pytest.mark.parametrize("command", ["revert {} 0", "rollback {}"])
@pytest.mark.parametrize("name", ["shop-web", "blog-web", "plain"])
def test_reverting_one_of_a_stacks_jobs_warns_about_the_others(command, name, monkeypatch, capsys):
    routes = {
        "GET /v1/jobs": list_jobs,
        f"GET /v1/job/{name}/rollback": {"CurrentVersion": 1, "TargetVersion": 0},
        f"PUT /v1/job/{name}/{command.split()[0]}": {},
    }
    with fake_agent(routes, monkeypatch):
        status, _, error = run(capsys, "job", *command.format(name).split())
    assert (status, "nomadpy stack rollback" in error) == (0, name == "shop-web")
