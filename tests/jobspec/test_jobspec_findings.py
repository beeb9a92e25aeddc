"""What the checks find in a job without knowing the cluster."""

import pytest

from nomadpy.agent.task_checks import SCHEMAS, check_block
from nomadpy.jobspec.findings import nodes, report, variables
from nomadpy.jobspec.findings.cluster import Cluster


class Nodes(Cluster):
    """Knows which of the `consul.*` attributes the nodes have, and nothing else."""

    def __init__(self, *settings):
        self._attributes = {f"consul.{name}" for name in settings}

    def has(self, kind, name):
        return name in self._attributes if name.startswith("consul.") else None


def job_findings(cluster=None, **task):
    task = {"Name": "t", "Driver": "exec", "Config": {"command": "true"}, **task}
    job = {
        "ID": "j",
        "TaskGroups": [{"Name": "g", "Consul": {"Cluster": "default"}, "Tasks": [task]}],
    }
    return report.findings(job, cluster or Nodes(), [check_block])


def env(value):
    return {"Env": {"A": value}}


def template(text, **kwargs):
    return {"Templates": [{"EmbeddedTmpl": text, "DestPath": "local/f", **kwargs}]}


def service(**fields):
    return {"Services": [{"Name": "web", **fields}]}


@pytest.mark.parametrize(
    ("task", "words"),
    [
        (env("http://web.service.dc1.consul:80/"), '"web.service.dc1.consul" is a Consul DNS name'),
        (env("${attr.unique.hostname}.node.consul"), '"node.consul"'),
        (env("http://${attr.unique.network.ip-address}:8500"), "Consul's API"),
        ({"Env": {"CONSUL_HTTP_ADDR": "somewhere"}}, "Consul's API"),
        (env("--providers.consulcatalog=true"), "Consul's API"),
        (env("${attr.unique.platform.gce.hostname}"), "cloud metadata"),
        (template("set -e\nconsul config write a.hcl"), 'line 2: "consul config"'),
        (env("${NOMAD_ENVOY_ADMIN_ADDR_web}"), "Envoy"),
        (env("${node.name}"), "node.unique.name"),
        (template('{{ env "VAULT_TOKEN" }}'), "no vault block"),
        (
            template('a\n[[ caLeaf "x" ]] {{ caLeaf }}', LeftDelim="[[", RightDelim="]]"),
            "line 2: function 'caLeaf'",
        ),
        (template("{{ if }}"), "syntax error"),
        (env("db.query.consul"), "prepared queries"),
        (service(Tags=["urlprefix-/web"]), "Fabio"),
        (service(Tags=["traefik.consulcatalog.connect=true"]), "Connect certificates"),
        (
            service(Connect={"SidecarService": {"Proxy": {"TransparentProxy": {"UID": "1"}}}}),
            "transparent_proxy.uid has no effect",
        ),
        (service(Connect={"SidecarTask": {"Driver": "docker"}}), "sidecar_task has no effect"),
        ({"Consul": {"Cluster": "c"}}, "consul.cluster has no effect"),
        ({"Secrets": [{"Name": "s", "Provider": "vault", "Path": "p"}]}, 'provider "vault"'),
        ({"Driver": "dokcer"}, 'use driver = "docker"'),
        ({"Config": {"args": ["${NOMAD_TASK_DIR}"]}}, "command is required"),
        (
            {"Artifacts": [{"GetterSource": "hg::https://example.com/r"}]},
            "source cannot be fetched",
        ),
    ],
)
def test_each_missing_feature_gets_one_finding(task, words):
    (finding,) = job_findings(**task)
    assert words in finding


@pytest.mark.parametrize(
    "task",
    [
        env("db.service.nomad service.consulting.example ${meta.rack} $${node.name} consul"),
        template('# was db.service.consul\n${node.name} {{ range service "web" }}{{ end }}'),
        service(Provider="nomad", Tags=["traefik.enable=true"]),
        service(Provider="consul", Tags=["traefik.enable=true"], Meta={"a": "b"}),
        {"Consul": {}},
        {"Constraints": [{"LTarget": "${attr.vault.version}", "Operand": "is_not_set"}]},
        {"Driver": "docker", "Config": {"image": "i", "shm_size": "${NOMAD_MEMORY_LIMIT}"}},
        {"Artifacts": [{"GetterSource": "${meta.mirror}/a.tgz"}]},
    ],
)
def test_supported_features_get_no_findings(task):
    assert job_findings(**task) == []


@pytest.mark.parametrize("cluster", [Nodes("builtin", "resolve_dns"), Nodes("external"), Cluster()])
def test_consul_is_not_mentioned_unless_the_nodes_are_known_to_lack_it(cluster):
    assert (
        job_findings(cluster, **env("consul.service.consul:8500"), **service(Tags=["urlprefix-/"]))
        == []
    )


def test_a_service_that_would_miss_the_external_consul_is_named():
    cluster = Nodes("external")
    cluster.defaults_to_consul = lambda: False
    (finding,) = job_findings(cluster, **service())
    assert "will not be registered in your Consul" in finding
    assert job_findings(cluster, **service(Provider="nomad")) == []


def test_the_work_and_the_output_are_bounded():
    many = job_findings(**env(" ".join(f"db{n}.service.consul" for n in range(500))))
    assert len(many) == report.MAX_FINDINGS + 1
    (finding,) = job_findings(**template("{{ 1 }}" * (variables.MAX_ACTIONS + 1)))
    assert "were not checked" in finding


def test_the_built_in_drivers_are_those_with_a_schema():
    assert set(nodes.BUILT_IN_DRIVERS) == set(SCHEMAS)
