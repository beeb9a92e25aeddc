"""One command builds a cluster's namespaces, database and applications from a repository, on fresh hosts."""

import json
import shutil
import subprocess

import pytest
from jepsen_style.fixtures.postgres import base_image_archive

from tests.support.docs.doc_blocks import ROOT
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

CLUSTER = """
directory "acme" {}

namespace "staging" {}
namespace "production" {}

policy "support" {
  rules = "namespace \\"production\\" { policy = \\"read\\" }"
}

postgres "db" {
  namespace = "production"
  members   = 2
  cpu       = 250
  memory    = 1024
}

stack "shop" {
  namespace = "production"
  files     = ["../visits/compose.yaml"]
  variables = { HOST = "shop.example.org", API_KEY = "${secret.SHOP_KEY}" }
}

stack "blog" {
  namespace = "production"
  files     = ["../visits/compose.yaml"]
  variables = { HOST = "blog.example.org", API_KEY = "${secret.BLOG_KEY}" }
}

variable "nomad/jobs/worker" {
  namespace = "staging"
  items     = { API_KEY = "${secret.WORKER_KEY}" }
}
"""
COMPOSE = """
x-nomadpy-postgres: {name: db, services: [web]}
services:
  web:
    build: .
    init: true
    restart: always
    mem_limit: 128m
    environment: [API_KEY]
    pre_start:
      - command: [python3, -c, "import os, psycopg2; c = psycopg2.connect(os.environ['DATABASE_URL']); c.cursor().execute('CREATE TABLE IF NOT EXISTS visits (path text)'); c.commit()"]
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/8000"]
      interval: 2s
    x-nomadpy-expose: ${HOST}:8000
"""
WORKER = """
job "worker" {
  namespace = "staging"
  group "worker" {
    network {
      mode = "bridge"
    }
    task "worker" {
      driver = "exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "exec sleep 100000"]
      }
      template {
        data        = "API_KEY={{ with nomadVar \\"nomad/jobs/worker\\" }}{{ .API_KEY }}{{ end }}"
        destination = "secrets/env"
        env         = true
      }
    }
  }
}
"""
APPLY = "cluster apply -prune -secrets ../secrets.env ../repository/cluster"
PLAN = "cluster plan ../repository/cluster"


@pytest.fixture(scope="module")
def site(_site):
    base_image_archive()  # Downloads must precede the private network.
    site = _site.build_empty()
    with base_image_archive().open("rb") as archive:
        site.console.feed("docker import - debian:trixie-slim", archive)
    repository = site.console.home / "repository"
    shutil.copytree(ROOT / "docs/examples/visits", repository / "visits")
    (repository / "visits/compose.yaml").write_text(COMPOSE)
    (repository / "cluster").mkdir()
    (repository / "cluster/main.hcl").write_text(CLUSTER)
    (repository / "cluster/worker.nomad.hcl").write_text(WORKER)
    (site.console.home / "secrets.env").write_text(
        "SHOP_KEY=hunter1\nBLOG_KEY=hunter2\nWORKER_KEY=hunter3\n"
    )
    site.built = site.nomadpy(APPLY)
    return site


def visit(site, name):
    host = f"{name}.example.org"
    command = ["curl", "-fsS", "--max-time", "5", "--noproxy", "*", "--cacert", site.ca_file]
    command += ["--resolve", f"{host}:443:{site.console.address}", f"https://{host}/"]
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def versions(site):
    jobs = {job["ID"]: job["JobModifyIndex"] for job in site.get("/v1/jobs", namespace="*")}
    releases = [row["ID"] for row in site.get("/v1/releases", namespace="*")]
    running = {row["ID"] for row in site.get("/v1/allocations", namespace="*")}
    return jobs, releases, running, site.get("/v1/namespaces"), site.get("/v1/acl/policies")


def test_the_applications_run_with_their_secrets_and_separate_sql_databases(site):
    assert "hunter" not in site.built
    assert "Resolving" not in site.built
    assert wait(lambda: visit(site, "shop"), "the shop") == "You are visitor 1."
    assert visit(site, "shop") == "You are visitor 2."
    assert wait(lambda: visit(site, "blog"), "the blog") == "You are visitor 1."
    assert "hunter2" in site.nomadpy(
        "alloc exec -namespace production -i=false -job blog-web printenv API_KEY"
    )
    assert site.get("/v1/job/worker/health", namespace="staging")["State"] == "healthy"
    trespass = (
        "import os, psycopg2; psycopg2.connect(os.environ['DATABASE_URL'], dbname='stack_shop')"
    )
    denied = site.nomadpy(
        f'alloc exec -namespace production -i=false -job blog-web python3 -c "{trespass}"',
        fails=True,
    )
    assert "permission denied for database" in denied


def test_a_second_run_changes_nothing(site):
    before = versions(site)
    assert "Applied 0 changes" in site.nomadpy(APPLY)
    assert versions(site) == before


def test_a_token_that_can_change_nothing_plans_the_database_and_the_stacks(site):
    site.nomadpy("context share -role cluster-planner planner > ../planner.context")
    site.console.run("nomadpy context import -name planner - < planner.context")
    output = site.console.attempt(
        "nomadpy cluster plan -context planner -json repository/cluster 2>/dev/null"
    )
    changes = {row["Name"]: row for row in json.loads(output.stdout)["Changes"]}
    assert not [row for row in changes.values() if row["Error"]]
    assert changes["production/db"]["Action"] == "unchanged"
    # The build context is not in Git, so only a build can tell whether its image is current.
    assert "~ web: rebuild" in changes["production/shop"]["Notes"]


def test_drift_in_the_database_is_reported_and_corrected(site):
    site.nomadpy("postgres scale -namespace production db 3")
    site.nomadpy("postgres update -namespace production -cpu 300 -memory 1100 db")
    planned = site.nomadpy(PLAN, fails=True)
    assert all(
        line in planned for line in ("members: 3 -> 2", "cpu: 300 -> 250", "memory: 1100 -> 1024")
    )
    site.nomadpy(APPLY)
    assert 'postgres "' not in site.nomadpy(PLAN, fails=True)
    assert wait(lambda: visit(site, "shop"), "the shop") == "You are visitor 3."


def test_an_export_matches_the_cluster_and_pruning_keeps_the_database(site):
    site.nomadpy("cluster export -sources ../exported")
    assert "hunter" not in site.console.run("grep -r . exported")
    assert "no changes" in site.nomadpy("cluster plan ../exported")
    shutil.rmtree(site.console.home / "repository/cluster")
    site.console.run(
        """mkdir repository/cluster; echo 'directory "acme" {}' > repository/cluster/main.hcl"""
    )
    site.nomadpy(APPLY)
    assert [job["ID"] for job in site.get("/v1/jobs", namespace="*") if not job["Stop"]] == ["db"]
    count = site.nomadpy(
        "postgres psql -namespace production -database stack_shop db -Atc 'SELECT count(*) FROM visits'"
    )
    assert count.split()[-1] == "3"
