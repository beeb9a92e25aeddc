"""/v1/jobs/parse: request options and errors."""

import json

import pytest

from tests.support.api.serving import FakeCaller, serving

pytestmark = pytest.mark.real_time

TEXT = 'variable "n" {}\njob "x" {\n  priority = var.n\n}\n'


async def test_a_job_file_becomes_json_with_its_variables_and_defaults() -> None:
    body = {"JobHCL": TEXT, "Variables": "n = 7\nunknown = 1"}
    async with serving(FakeCaller()) as api:
        status, headers, response = await api.request("POST", "/v1/jobs/parse", json=body)
        assert (status, headers["Content-Type"]) == (200, "application/json")
        job = json.loads(response)
        assert (job["ID"], job["Priority"], job["Region"]) == ("x", 7, None)
        body["Canonicalize"] = True
        status, _, response = await api.request("PUT", "/v1/jobs/parse", json=body)
        assert json.loads(response)["Region"] == "global"


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({}, "Job spec is empty"),
        ({"JobHCL": "\n"}, "Job spec is empty"),
        ({"JobHCL": TEXT}, 'Failed to parse job: <nil>: Unset variable "n"; '),
        ({"JobHCL": 'job "x" {\n  typ = 1\n}'}, "input.hcl:2,3-6: Unsupported argument; "),
        ({"JobHCL": 'job "x" {\n  name = file("/etc/passwd")\n}'}, "filesystem function disabled"),
    ],
)
async def test_errors_include_their_positions(body: dict[str, str], text: str) -> None:
    async with serving(FakeCaller()) as api:
        status, _, response = await api.request("PUT", "/v1/jobs/parse", json=body)
        assert status == 400
        assert text in response.decode()
