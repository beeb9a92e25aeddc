"""Commands for cluster images. They carry metadata only."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.images import Image, ImageKey


class ImagePush(Command, frozen=True, kw_only=True, omit_defaults=True, tag=107):
    """Start or resume an upload to `image.upload_node`, within the namespace's limits."""

    image: Image
    limit_bytes: int


class ImageUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=108):
    """Record which nodes have a copy, since when the image is unused, or its backup. Ignored if the image was deleted."""

    key: ImageKey
    create_index: int
    added: str = ""
    removed: list[str] = []
    unused_since: int | None = None
    backup_time: int = 0
    platform: str = ""


class ImageDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=109):
    """Delete an image that no job version refers to, unless it has changed since `modify_index`."""

    key: ImageKey
    modify_index: int
