"""The members of a cluster are recognized in the shapes that Compose files give them."""

import pytest

from nomadpy.api_client.views import view
from nomadpy.models.jobs.job import Job
from nomadpy.stacks.releases.update_groups import update_groups


def job(name, image="db:1", volume=None, peers="", group=""):
    task = {"Name": name, "Driver": "docker", "Config": {"image": image}, "Env": {"PEERS": peers}}
    task["VolumeMounts"] = [{"Volume": "v", "Destination": "/data"}] if volume != "" else []
    settings = {
        "Volumes": {"v": {"Source": volume or name}},
        "Meta": {"nomadpy_update_group": group} if group else None,
    }
    return view(
        Job,
        {
            "ID": name,
            "Type": "service",
            "Meta": {"nomadpy_stack": "s"},
            "TaskGroups": [settings | {"Tasks": [task]}],
        },
    )


CASES = {
    "numbered": ([job("mongo1"), job("mongo2"), job("app", "app")], ["mongo1 mongo2"]),
    "half upgraded": ([job("es-01", "r:5000/es:8"), job("es-02", "r:5000/es:7")], ["es-01 es-02"]),
    "naming each other": (
        [job("red", peers="tcp://green:1"), job("green"), job("cache")],
        ["red green"],
    ),
    "two clusters": (
        [job(f"{name}{n}", name) for name in ("zk", "kafka") for n in (1, 2)],
        ["zk1 zk2", "kafka1 kafka2"],
    ),
    "unrelated databases": ([job("orders"), job("users")], []),
    "one shared volume": ([job("web1", volume="media"), job("web2", volume="media")], []),
    "no volumes": ([job("worker1", volume=""), job("worker2", volume="")], []),
    "stated": ([job("a", "x", "", group="g"), job("b", "y", "", group="g")], ["a b"]),
    "stated apart": ([job("db1", group="one"), job("db2", group="two")], []),
}


@pytest.mark.parametrize("name", CASES)
def test_members_are_grouped(name):
    jobs, expected = CASES[name]
    assert list(map(" ".join, update_groups(jobs))) == expected
