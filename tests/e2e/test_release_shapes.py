"""Whatever a service's ports, health check and data, a good update passes and a crashing one fails."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.compose_site import App, compose_site
from tests.support.docker_daemon import IMAGE

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SHAPES = [
    "-".join(parts)
    for parts in itertools.product(
        ("silent", "named", "exposed", "published", "routed"),
        ("checked", "unchecked"),
        ("single", "pair", "volume"),
    )
]
_CONCURRENT_STACKS = 8


def service_of(shape):
    reach, check, state = shape.split("-")
    program = "sleep 3600" if reach == "silent" else "httpd -f -p 8080 -h /tmp"
    script = f"[ $$VERSION != crash ] || exit 1; echo $$VERSION >/tmp/index.html; exec {program}"
    service = {
        "image": IMAGE,
        "command": ["sh", "-c", script],
        "init": True,
        "restart": "always",
        "environment": ["VERSION"],
    }
    service |= {
        "exposed": {"expose": [8080]},
        "published": {"ports": [f"{9000 + SHAPES.index(shape)}:8080"]},
        "routed": {"x-nomadpy-expose": f"{shape}.example.test:8080"},
    }.get(reach, {})
    service |= {"pair": {"deploy": {"replicas": 2}}, "volume": {"volumes": ["data:/data"]}}.get(
        state, {}
    )
    if check == "checked":
        service["healthcheck"] = {"test": "test -f /tmp/index.html", "interval": "3s"}
    return service


def release_versions(app):
    has_volume = app.name.endswith("volume")
    app.define({"app": service_of(app.name)}, volumes={"data": {}} if has_volume else {})
    app.cli("up", "-monitor", VERSION="1")
    app.cli("up", "-monitor", VERSION="2")
    assert app.sh("app", "cat /tmp/index.html") == "2"
    app.cli("up", "-monitor", VERSION="crash", status=1)
    if not has_volume:
        assert app.sh("app", "cat /tmp/index.html") == "2"
    app.cli("up", "-monitor", VERSION="3")
    assert app.sh("app", "cat /tmp/index.html") == "3"
    app.cli("down")


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory):
    """The stacks mostly wait, so they run concurrently."""
    root = tmp_path_factory.mktemp("shapes")
    with compose_site() as site, ThreadPoolExecutor(_CONCURRENT_STACKS) as pool:
        yield {shape: pool.submit(release_versions, App(site, root / shape)) for shape in SHAPES}
        pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize("shape", SHAPES)
def test_each_release_gets_the_right_verdict(outcomes, shape):
    outcomes[shape].result()
