"""Templates read the built-in KV store and catalog with the task's identity."""

import pytest

from nomadpy.demo.client import until
from tests.support.consul.agents import MANAGEMENT, NODE, dev_agent
from tests.support.real_cluster import SECOND, group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

TEMPLATE = (
    '{{ keyOrDefault "app/color" "none" }} {{ range ls "app" }}{{ .Key }}{{ end }} {{ (node).Node.Node }} '
    '{{ range service "web" }}{{ .ServiceMeta.v }}:{{ .JobID }}{{ end }} {{ sockaddr "GetAllInterfaces | attr \\"name\\"" }}'
)


def test_templates_follow_keys_and_services_in_their_own_namespace():
    with dev_agent(acl=True) as (consul, nomad, process):

        def run(namespace, text, **fields):
            wait = {"Min": SECOND // 10, "Max": SECOND}
            block = {
                "EmbeddedTmpl": text,
                "DestPath": "local/out",
                "ChangeMode": "noop",
                "Wait": wait,
            }
            task = shell("sleep 600", Templates=[block], **fields)
            nomad.put("/v1/jobs", {"Job": job(f"in-{namespace}", group(task), Namespace=namespace)})

        def wait_for(namespace, expected):
            def is_rendered():
                allocs = nomad.get(f"/v1/job/in-{namespace}/allocations?namespace={namespace}")
                files = [
                    f
                    for a in allocs
                    for f in process.temporary.glob(f"**/{a['ID']}/main/local/out")
                ]
                return [file.read_text() for file in files] == [expected]

            until(is_rendered, seconds=30, what=expected)

        nomad.put("/v1/namespace", {"Name": "other"})
        run(
            "default",
            TEMPLATE,
            Services=[{"Name": "web", "Provider": "consul", "Meta": {"v": "1"}}],
        )
        wait_for("default", f"none  {NODE} 1:in-default lo")
        assert consul.put("/v1/kv/app/color", "red", headers={"X-Consul-Token": MANAGEMENT}).json
        wait_for("default", f"red color {NODE} 1:in-default lo")
        run("other", TEMPLATE)
        wait_for("other", f"none  {NODE}  lo")
