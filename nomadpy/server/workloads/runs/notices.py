"""Build the signed notice of a run's result, in the Standard Webhooks format. Pure."""

import base64
import hmac

import msgspec
from msgspec.structs import replace

from nomadpy.models.cluster.alerts import SECRET_PREFIX, AlertChannelSpec, Delivery
from nomadpy.models.jobs.run import Run
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND

_KEY_BYTES = range(24, 65)


def target_of(spec: AlertChannelSpec) -> str:
    """Return what a `runs` channel stores encrypted: its URL and its secret. Raises InvalidRequestError."""
    try:
        is_valid = len(_key_of(spec.secret)) in _KEY_BYTES
    except ValueError:
        is_valid = False
    if not is_valid:
        raise InvalidRequestError(
            f"a runs channel needs a signing secret: {SECRET_PREFIX} and 24 to 64 random bytes in base64"
        )
    return f"{spec.url} {spec.secret}"


def result_notice(target: str, run: Run, now_ns: int) -> Delivery:
    """Return the notice of a result. It has no task output, which the receiver reads with its own token."""
    omitted = run.instances_omitted + len(run.instances)
    event = {"Type": "run.finished", "Run": replace(run, instances=(), instances_omitted=omitted)}
    return replace(_signed(target, run.id, event, now_ns), is_result=True)


def sample_notice(target: str, now_ns: int) -> Delivery:
    """Return the message of `alerts channel test`."""
    return _signed(target, f"test-{now_ns}", {"Type": "test"}, now_ns)


def _signed(target: str, message_id: str, event: object, now_ns: int) -> Delivery:
    url, secret = target.split(" ")
    body = msgspec.json.encode(event).decode()
    timestamp = str(now_ns // SECOND)
    digest = hmac.digest(_key_of(secret), f"{message_id}.{timestamp}.{body}".encode(), "sha256")
    headers = {
        "Webhook-Id": message_id,
        "Webhook-Timestamp": timestamp,
        "Webhook-Signature": f"v1,{base64.b64encode(digest).decode()}",
    }
    return Delivery(action="post", url=url, body=body, headers=headers)


def _key_of(secret: str) -> bytes:
    return base64.b64decode(secret.removeprefix(SECRET_PREFIX), validate=True)
