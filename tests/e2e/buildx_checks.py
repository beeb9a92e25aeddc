"""Build features that need buildx. test_current_versions.py runs these."""

import pytest

from tests.e2e.test_stack_images import app, site
from tests.support.compose_site import service
from tests.support.docker_daemon import IMAGE

__all__ = ["app", "site"]

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def test_a_build_uses_secrets_and_another_services_image(app):
    app.write("base/Dockerfile", f"FROM {IMAGE}\nENV ORIGIN=base\n")
    mounts = "--mount=type=secret,id=a --mount=type=secret,id=b"
    app.write("Dockerfile", f"FROM parent\nRUN {mounts} cat /run/secrets/a /run/secrets/b >/seen\n")
    app.write("a,file", "one")
    app.write(".env", "TOKEN=two")
    build = {
        "additional_contexts": {"parent": "service:base"},
        "secrets": ["a", "b"],
        "network": "none",
    }
    app.define(
        {"web": service(build=build), "base": {"build": "base", "profiles": ["build"]}},
        secrets={"a": {"file": "a,file"}, "b": {"environment": "TOKEN"}},
    )
    app.cli("up")
    assert app.sh("web", "echo $ORIGIN $(cat /seen)") == "base onetwo"
