"""Event.*: the event stream."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import of_topics
from nomadpy.rpc.method import StreamMethod

STREAM = StreamMethod(
    name="Event.Stream", request=calls.EventsRead, where="any", authorize=of_topics
)
"""Sends lines of JSON, as /v1/event/stream does."""
