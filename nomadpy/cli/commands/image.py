"""The `image` commands."""

from pathlib import Path

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import age, say, table, warn
from nomadpy.local import images
from nomadpy.models.images import PREFIX
from nomadpy.runtime.printable import size

_ID_LENGTH = len("sha256:") + 12


@command(
    "image push [options] <image> [<name>]",
    "Upload an image from the local Docker daemon to the cluster, and print the reference to use as a task's image. "
    "Only layers that the namespace does not have are sent. The name defaults to the last part of the image's repository.",
    flags=(Flag("archive", "Read <image> as a file that `docker save` wrote. Requires <name>."),),
    operands=(1, 2),
    examples=("nomadpy image push web:latest", "nomadpy image push -archive web.tar web"),
)
def push(call: Call) -> int:
    """Push an image. Only the reference goes to stdout, so that scripts can capture it."""
    source, name = call.operand(), call.operand(1)
    if name and images.valid_name(name) != name:
        raise UsageError(f"Invalid image name {name!r}. Try {images.valid_name(name)!r}.")
    if not call.options.on("archive"):
        repository = source.partition("@")[0].rpartition("/")[2].partition(":")[0]
        pushed = images.push_image(call.client, source, name or repository)
    elif name:
        pushed = images.push_archive(call.client, Path(source), name)
    else:
        raise UsageError("-archive requires a name for the image")
    warn(f"Pushed {source}: {pushed.summary}")
    if pushed.warning:
        warn(pushed.warning)
    say(pushed.reference)
    return 0


@command(
    "image list [options]",
    "List the images that are stored in the cluster, with their copies and the jobs that use them.",
    flags=(JSON, VERBOSE),
)
def list_(call: Call) -> int:
    """List images."""
    images = call.client.get("/v1/images", doing="listing images")
    if call.formatted(images):
        return 0
    rows = [
        [
            image["Name"],
            image["Digest"] if call.options.on("verbose") else image["Digest"][:_ID_LENGTH],
            image["Namespace"],
            size(image["Size"]),
            image["Status"],
            len(image["Nodes"]),
            ", ".join(image["Jobs"]),
            age(image["PushTime"]),
            age(image["BackupTime"]) if image.get("BackupTime") else "never",
            image.get("Platform") or "unknown",
        ]
        for image in sorted(
            images, key=lambda image: (image["Namespace"], image["Name"], -image["PushTime"])
        )
    ]
    header = "Name|Digest|Namespace|Size|Status|Copies|Jobs|Pushed|Backed Up|Platform"
    say(table(header, rows) if rows else "No images found")
    return 0


@command(
    "image delete [options] <name>[@<digest>]",
    "Delete an image that no job version uses. If several images have the name, add the start of a digest.",
    operands=(1, 1),
    examples=("nomadpy image delete web@sha256:3f1c9a",),
)
def delete(call: Call) -> int:
    """Delete an image."""
    name, _, digest = call.operand().removeprefix(PREFIX).partition("@")
    start = f"sha256:{digest.removeprefix('sha256:')}"
    listed = call.client.get("/v1/images", {"prefix": name}, doing="listing images")
    matches = [
        image for image in listed if image["Name"] == name and image["Digest"].startswith(start)
    ]
    if not matches:
        raise CliError(f"No image matches {call.operand()!r}. See `nomadpy image list`.")
    choices = [image["Reference"].removeprefix(PREFIX) for image in matches]
    if len(matches) > 1:
        raise CliError("\n".join([f"Several images match {call.operand()!r}:", *choices]))
    query = {"namespace": matches[0]["Namespace"]}
    call.client.delete(f"/v1/image/{choices[0]}", query, doing="deleting image")
    say(f"Deleted image {choices[0]}")
    return 0
