"""Clients that are generated from an agent's OpenAPI document send a file, wait for the run, and download its output."""

import random
import subprocess

import pytest

from nomadpy import sdk
from nomadpy.sdk.testing import dev_agent
from tests.support.partners import install, python_partner

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

DATA = random.Random(1).randbytes(3_000_000)
PYTHON = """
import sys
from generated import AuthenticatedClient
from generated.api.default import get_run_by_id_output, post_job_by_job_runs
from generated.models import PostJobByJobRunsBody
from generated.types import File

client = AuthenticatedClient(base_url=sys.argv[1], token=sys.argv[2])
form = PostJobByJobRunsBody(input_=[File(open("talk.mov", "rb"), "talk.mov")])
form["width"] = "640"
run = post_job_by_job_runs.sync("transcode", client=client, body=form, wait="5m", idempotency_key="python")
assert run.state == "succeeded", run
name = run.instances[0].outputs[0].name
with open(name, "wb") as file:
    file.write(get_run_by_id_output.sync(run.id, client=client, name=name).payload.read())
"""
TYPESCRIPT = """
import { readFileSync, writeFileSync } from "node:fs";
import { client } from "./generated/client.gen";
import { getRunByIdOutput, postJobByJobRuns } from "./generated";

async function main() {
  client.setConfig({ baseUrl: process.argv[2], auth: process.argv[3] });
  const { data: run } = await postJobByJobRuns({
    path: { job: "transcode" },
    query: { wait: "5m" },
    body: { width: "640", input: [new File([readFileSync("talk.mov")], "talk.mov")] },
    throwOnError: true,
  });
  if (run.State !== "succeeded") throw new Error(run.Reason);
  const name = run.Instances![0].Outputs![0].Name;
  const { data: file } = await getRunByIdOutput({ path: { id: run.ID }, query: { name }, throwOnError: true });
  writeFileSync(name, Buffer.from(await file.arrayBuffer()));
}
main();
"""


@pytest.fixture(scope="module")
def settings():
    script = 'cp "$NOMAD_INPUT_DIR/talk.mov" "$NOMAD_OUTPUT_DIR/$NOMAD_META_width.mp4"'
    task = sdk.task("copy", ["/bin/sh", "-c", script], driver="raw_exec")
    with dev_agent("acl { enabled = true }") as client:
        client.run(
            sdk.job(
                "transcode",
                sdk.group("copy", task),
                type="batch",
                parameters=["width"],
                retry=False,
            )
        )
        yield client.settings


@pytest.fixture
def project(settings, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "talk.mov").write_bytes(DATA)
    run("curl", "-fsSO", f"{settings.address}/v1/openapi.json")
    return tmp_path


def run(*command):
    subprocess.run(command, check=True)


def test_a_generated_python_client(settings, project):
    generator = python_partner("openapi-python-client", "openapi-python-client==0.29.1")
    (project / "config.yaml").write_text("post_hooks: []")
    run(
        generator,
        *"generate --path openapi.json --config config.yaml --meta none --output-path generated".split(),
    )
    run(generator.with_name("python"), "-c", PYTHON, settings.address, settings.token)
    assert (project / "640.mp4").read_bytes() == DATA


def test_a_generated_typescript_client(settings, project):
    (project / "package.json").write_text("{}")
    (project / "main.ts").write_text(TYPESCRIPT)
    packages = ("@hey-api/openapi-ts@0.95.0", "typescript@5", "@types/node@22")
    install(
        "npm",
        "install",
        "--ignore-scripts",
        "--no-audit",
        "--no-fund",
        "--no-update-notifier",
        *packages,
    )
    run("node_modules/.bin/openapi-ts", "-i", "./openapi.json", "-o", "generated")
    run(
        "node_modules/.bin/tsc",
        *"--strict --skipLibCheck --target es2022 --module commonjs main.ts".split(),
    )
    run("node", "main.js", settings.address, settings.token)
    assert (project / "640.mp4").read_bytes() == DATA
