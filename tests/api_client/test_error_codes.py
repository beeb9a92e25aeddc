"""Clients recognize an error by its code, and by its text only if the server sends no subcode."""

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.fsm import dedup
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.sdk.testing import dev_agent


@pytest.mark.parametrize(
    ("body", "headers", "expected"),
    [
        ("reworded", {"x-nomadpy-error-subcode": "volume-in-use"}, True),
        ("reworded", {"x-nomadpy-error": "definite volume-in-use"}, True),
        ("volume 1 is in use by allocations: 2", {"x-nomadpy-error": "definite conflict"}, True),
        ('"is in use by allocation" is too big', {"x-nomadpy-error-subcode": "over-quota"}, False),
        ("address already in use", {}, False),
    ],
)
def test_the_code_decides(body, headers, expected):
    assert ApiError(400, body, "deleting", headers=headers).has_code("volume-in-use") == expected


def test_a_subcode_crosses_rpc_but_stays_out_of_the_replicated_state():
    error = ConflictError("text", subcode="rehearsal")
    assert NomadError.from_wire(error.to_wire()).subcode == "rehearsal"
    assert dedup._stored(error) == ConflictError("text").to_wire()


@pytest.mark.real_time
@pytest.mark.slow
def test_a_real_agent_sends_the_codes():
    job = {
        "ID": "j",
        "TaskGroups": [
            {
                "Name": "g",
                "Count": 0,
                "Tasks": [{"Name": "t", "Driver": "raw_exec", "Config": {"command": "true"}}],
            }
        ],
    }
    volume = {
        "Name": "v",
        "PluginID": "absent",
        "RequestedCapabilities": [
            {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
        ],
    }
    with dev_agent() as sdk:
        client = Client(sdk.settings)
        client.put("/v1/jobs", {"Job": job})
        for code, method, path, body in (
            ("acl-disabled", "GET", "/v1/acl/tokens", None),
            ("no-namespace", "PUT", "/v1/var/v?namespace=absent", {"Items": {"a": "b"}}),
            ("no-node", "PUT", "/v1/volume/host/create", {"Volume": volume}),
            ("no-version", "PUT", "/v1/job/j/revert", {"JobID": "j", "JobVersion": 7}),
            ("not-found", "GET", "/v1/var/absent", None),
            ("stale-index", "PUT", "/v1/jobs", {"Job": job, "EnforceIndex": True}),
        ):
            with pytest.raises(ApiError) as raised:
                client.request(method, path, body=body, doing="testing")
            raised.value.body = "reworded"
            assert raised.value.has_code(code), raised.value
        client.close()
