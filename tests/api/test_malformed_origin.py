"""Origin and Host headers that cannot be parsed."""

import pytest

from tests.support.api.serving import serving

pytestmark = pytest.mark.real_time

PATH = "/v1/client/allocation/a1/exec?task=t&command=%5B%22sh%22%5D"


async def test_a_malformed_origin_or_host_is_rejected() -> None:
    foreign = {"Origin": "http://["}
    async with serving() as api, api.session.put("/v1/system/gc", headers=foreign) as response:
        assert response.status == 403
    async with serving(local_names_only=True) as api:
        assert (await api.get("/v1/jobs", headers={"Host": "[name]"}))[0] == 403


async def test_a_malformed_origin_cannot_open_a_shell() -> None:
    async with serving() as api:
        assert (await api.get(PATH, headers={"Origin": "http://["}))[0] == 403
