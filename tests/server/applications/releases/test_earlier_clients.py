"""An earlier CLI cannot drop a pin, or a field of the record that it does not know."""

import json

import pytest

from nomadpy.models.calls import VariableApply
from nomadpy.models.image_pins import PIN_KEY, ImagePin, pins_of
from nomadpy.models.images import PREFIX
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.server.release_world import service, stack

PIN = ImagePin(tag="db:1", digest=f"sha256:{'a' * 64}")
PATH = "nomad/jobs/~stack-app"


def database(image="db:1", pin=None):
    spec = service("db", 1, volume="a")
    meta = {PIN_KEY: pin.encode()} if pin else None
    spec["TaskGroups"][0]["Tasks"][0] |= {
        "Driver": "docker",
        "Config": {"image": image},
        "Meta": meta,
    }
    return spec


async def read(app):
    return json.loads((await app.world.get(variables.GET, PATH))["Items"]["record"])


async def write(app, record, **items):
    await app.world.call(
        variables.APPLY,
        VariableApply(op="set", path=PATH, items={"record": json.dumps(record), **items}),
    )


@pytest.mark.parametrize(("image", "pins"), [("db:1", [PIN]), ("db:2", [])])
@pytest.mark.parametrize("was_removed", [False, True])
async def test_an_unchanged_tag_keeps_its_pin(image, pins, was_removed):
    async with stack() as app:
        if was_removed:
            await write(app, {"kept_pins": {"task": json.loads(PIN.encode())}}, version="2")
            await write(app, {"unfinished": {}})
        else:
            await app.submit(database(pin=PIN))
        response = await app.world.register(database(image))
        assert [pin for _, pin in pins_of(app.world.state.job("default", "db"))] == pins
        assert ("keeps the deployed image" in response["Warnings"]) == bool(pins)


async def test_each_version_can_clear_only_the_fields_that_it_knows():
    async with stack() as app:
        await app.submit(database(pin=PIN))
        first = await read(app)
        full = first | {"scaled": {"db/group": 1}, "future": 1}
        await write(app, full, version="2")
        as_0_2 = {key: value for key, value in first["releases"][0].items() if key != "images"}
        await write(app, {"releases": [as_0_2]})
        assert await read(app) == full
        await write(app, first)
        assert await read(app) == first | {"future": 1}
        await write(app, first, version="2")
        assert await read(app) == first


async def test_another_copy_of_a_private_image_does_not_start_on_existing_data():
    async with stack() as app:
        pin = json.loads(PIN.encode()) | {"Upload": f"{PREFIX}db:1@sha256:{'b' * 64}"}
        await write(app, {"kept_pins": {"task": pin}}, version="2")
        with pytest.raises(InvalidRequestError, match="another copy on its data"):
            await app.world.register(database(f"{PREFIX}db:1@sha256:{'c' * 64}"))
