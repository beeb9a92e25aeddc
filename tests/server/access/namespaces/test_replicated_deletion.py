"""A namespace that the authoritative region deletes leaves nothing for its successor."""

import pytest

from nomadpy.feature_state.images import IMAGES, ImagePush
from nomadpy.feature_state.regions import Replicate
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.regions import SharedRows
from nomadpy.models.images import Blob, Image
from nomadpy.state.schema import NAMESPACES
from tests.support.server.server_world import running


@pytest.mark.parametrize(("log_format", "remaining"), [(10, 1), (11, 0)])
async def test_images_are_deleted_from_format_11_on(log_format, remaining):
    image = Image(namespace="team", name="web", blobs=(Blob(digest="sha256:c", size=1),))
    async with running(log_formats=(1, log_format)) as world:
        await world.node()
        for command in (
            Replicate(source="east", rows=SharedRows(namespaces=[Namespace(name="team")])),
            ImagePush(image=image, limit_bytes=1),
            Replicate(source="east", dropped=[(NAMESPACES.name, "team")]),
        ):
            await world.leader.server.core.propose(command)
        assert world.state.namespace("team") is None
        assert len(world.state.rows(IMAGES)) == remaining
