"""Call CSI plugins over gRPC. Imported only when a node runs a plugin.

csi.binpb is compiled from csi.proto of the Container Storage Interface specification v1.14.0
(https://github.com/container-storage-interface/spec, copyright its authors, Apache License 2.0: see LICENSE.csi-spec):

    protoc --include_imports --descriptor_set_out=csi.binpb csi.proto

Unlike generated Python code, a descriptor set works with every protobuf version and cannot clash with another copy of
csi.proto in the process.
"""

import asyncio
import functools
import os
import stat
from importlib import resources
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.message import DecodeError
from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from h2.exceptions import H2Error

from nomadpy.agent.csi.host import StatusError
from nomadpy.models.csi.capability import Message

MAX_RESPONSE_BYTES = 4 << 20


@functools.cache
def specification() -> descriptor_pool.DescriptorPool:
    """Return the messages and services of csi.v1."""
    data = resources.files(__package__).joinpath("csi.binpb").read_bytes()
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(data).file:
        pool.Add(file)
    return pool


def message_types(method: str) -> tuple[Any, Any]:
    """Return the request and response classes of a method such as "Node/NodeGetInfo"."""
    descriptor = specification().FindMethodByName(f"csi.v1.{method.replace('/', '.')}")
    return (
        message_factory.GetMessageClass(descriptor.input_type),
        message_factory.GetMessageClass(descriptor.output_type),
    )


def to_dict(message: Any) -> Message:
    """Convert a message. Default values are omitted, and 64-bit integers are strings."""
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


async def call(socket: str, method: str, request: Message, timeout_s: float) -> Message:
    """Make one call on a new connection. Raises StatusError."""
    request_type, reply_type = message_types(method)
    message = json_format.ParseDict(request, request_type())
    descriptor = _open_socket(socket)
    channel = Channel(path=f"/proc/self/fd/{descriptor}")
    # grpclib would send the socket's path, which is not a valid authority for some servers.
    channel._authority = "localhost"
    loop = asyncio.get_running_loop()
    # The deadline is rounded down on the wire, so the plugin may give up just before it.
    deadline_s = loop.time() + 0.98 * timeout_s
    try:
        stub = UnaryUnaryMethod(channel, f"/csi.v1.{method}", request_type, reply_type)
        async with asyncio.timeout(timeout_s):
            reply = await stub(message, timeout=timeout_s)
    except (
        GRPCError,
        OSError,
        StreamTerminatedError,
        ProtocolError,
        H2Error,
        DecodeError,
    ) as error:
        raise _status_error(error, timeout_s, expired=loop.time() >= deadline_s) from error
    finally:
        channel.close()
        os.close(descriptor)
    if reply.ByteSize() > MAX_RESPONSE_BYTES:
        raise StatusError("INTERNAL", "the response is larger than 4 MiB")
    try:
        return to_dict(reply)
    except (json_format.Error, ValueError) as error:
        raise StatusError("INTERNAL", f"invalid response: {error}") from error


def _status_error(error: Exception, timeout_s: float, *, expired: bool) -> StatusError:
    """At the deadline, plugins reset the stream or return a status without a message."""
    if isinstance(error, GRPCError) and (error.message or not expired):
        return StatusError(
            error.status.name, error.message or "no details; check the plugin's logs"
        )
    if expired:
        reason = f"no response in {timeout_s:g} seconds; check the plugin's logs"
        return StatusError("DEADLINE_EXCEEDED", reason)
    return StatusError("UNAVAILABLE", str(error) or type(error).__name__)


def _open_socket(path: str) -> int:
    """Pin the socket, because the plugin could replace it with a symlink to another service's."""
    try:
        descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW)
    except OSError as error:
        raise StatusError("UNAVAILABLE", "the plugin has not created csi.sock") from error
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise StatusError("UNAVAILABLE", "csi.sock is not a socket")
    return descriptor
