"""consul-template reads services and variables from a development agent, and follows them."""

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiClient, until
from tests.support.real_cluster import group, job, shell

# Building it takes minutes.
pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

TEMPLATE = """\
{{ range nomadServices }}{{ .Name }} {{ .Tags }}
{{ end }}{{ range nomadService "shop" }}{{ .Address }}:{{ .Port }}
{{ end }}{{ with nomadVar "app/shop" }}{{ .title }}{{ end }}
"""


def test_a_page_has_the_services_and_follows_a_variable(
    dev_agent: ApiClient, go_build: Callable[[str, str], Path], tmp_path: Path
) -> None:
    program = go_build("consul_template", "github.com/hashicorp/consul-template")
    service = {"Name": "shop", "PortLabel": "4321", "Tags": ["v1"]}
    task_group = group(shell("sleep 600"), Services=[service])
    dev_agent.put("/v1/jobs", {"Job": job("with-service", task_group)})
    variable = {"Path": "app/shop", "Items": {"title": "open"}}
    dev_agent.put("/v1/var/app/shop", variable)
    until(lambda: dev_agent.get("/v1/service/shop"), seconds=30, what="the service")
    page, source = tmp_path / "page", tmp_path / "page.tpl"
    source.write_text(TEMPLATE)
    running = subprocess.Popen(
        [program, f"-template={source}:{page}"],
        env={**os.environ, "NOMAD_ADDR": f"http://{dev_agent.address}"},
    )
    try:
        expected = "shop [v1]\n127.0.0.1:4321\n"
        until(
            lambda: page.exists() and page.read_text() == f"{expected}open\n",
            seconds=20,
            what="the page",
        )
        dev_agent.put("/v1/var/app/shop", {**variable, "Items": {"title": "closed"}})
        until(lambda: page.read_text() == f"{expected}closed\n", seconds=20, what="the change")
    finally:
        # It does not exit on SIGTERM.
        running.send_signal(signal.SIGINT)
        running.wait(10)
        dev_agent.delete("/v1/job/with-service")
