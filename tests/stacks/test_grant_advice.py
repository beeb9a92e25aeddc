"""What `up` advises when no node allows a container's options."""

from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.importers.jobs.stack import Stack
from nomadpy.models.access.grant import GRANTS_ATTRIBUTE, Grant
from nomadpy.stacks import cluster

NEW = {GRANTS_ATTRIBUTE: "true"}
GRANT = Grant(stack="dash", access="path=/srv/a; b")


@pytest.mark.parametrize(
    ("name", "nodes", "grants", "team", "advice"),
    [
        ("dash", [{}, NEW], [], None, "stack grant -namespace=a dash 'path=/srv/a; b'\n"),
        ("other", [NEW], [GRANT], None, "stack grant -namespace=a other"),
        ("dash", [{}], [], None, "allowed_paths"),
        ("dash", [{}, {GRANTS_ATTRIBUTE: "false"}], [GRANT], None, "too old for them or sets"),
        ("dash-x-pv0123abcd", [NEW], [GRANT], None, "A preview gets no grants"),
        ("dash", [NEW], [], {"Enabled": True}, "A team namespace gets no grants"),
    ],
)
def test_a_grant_is_suggested_only_where_it_would_work(
    name, nodes, grants, team, advice, monkeypatch
):
    stubs = [Mock(drivers={"docker": Mock(attributes=node)}) for node in nodes]
    monkeypatch.setattr(cluster, "docker_nodes", lambda _: stubs)
    monkeypatch.setattr(cluster, "visible_grants", lambda *_: grants)
    monkeypatch.setattr(cluster, "readable", lambda *_: {"Team": team})
    task = {"Driver": "docker", "Config": {"volumes": ["/srv/a; b:/x"]}}
    job = Mock(id="web", namespace="a", job={"TaskGroups": [{"Tasks": [task]}]})
    with pytest.raises(CliError, match=advice):
        cluster.check_nodes(Mock(), Stack(name, [job], [], []), print)
