"""Read the `platform.aws.*` attributes from EC2's instance metadata service, with IMDSv2.

Only a host whose firmware identifies it as an EC2 instance is queried, so other hosts send no request and wait for no timeout.
"""

import contextlib
import os
from pathlib import Path

from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part
from nomadpy.runtime import logs

log = logs.get(__name__)

METADATA_ADDRESS = "169.254.169.254"
TIMEOUT_S = 2.0
MAX_VALUE_BYTES = 1024
_IDENTITY_FILES = {"/sys/class/dmi/id/sys_vendor": "amazon ec2", "/sys/hypervisor/uuid": "ec2"}
_SHARED = ("ami-id", "instance-life-cycle", "instance-type", "placement/availability-zone")
_UNIQUE = (
    *("hostname", "instance-id", "mac"),
    *("local-hostname", "local-ipv4", "public-hostname", "public-ipv4"),
)


def fingerprint(config: FingerprintConfig) -> Part:
    """Return the attributes on EC2, unless the operator turned this off. Raises OSError."""
    is_disabled = os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true"
    if is_disabled or not config.query_aws or not is_ec2():
        return Part()
    return Part(attributes=read_attributes(METADATA_ADDRESS))


def is_ec2() -> bool:
    """Whether this is a Nitro or Xen instance."""
    for path, prefix in _IDENTITY_FILES.items():
        with contextlib.suppress(OSError):
            if Path(path).read_text(errors="replace").lower().startswith(prefix):
                return True
    return False


def read_attributes(address: str) -> dict[str, str]:
    """Return the instance's attributes, omitting any that it lacks, such as a public address. Raises OSError."""
    token = _request(address, "PUT", "api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"})
    attributes = {}
    for prefix, paths in (("platform", _SHARED), ("unique.platform", _UNIQUE)):
        for path in paths:
            headers = {"X-aws-ec2-metadata-token": token}
            if value := _request(address, "GET", f"meta-data/{path}", headers):
                attributes[f"{prefix}.aws.{path.replace('/', '.')}"] = value
    return attributes


def _request(address: str, method: str, path: str, headers: dict[str, str]) -> str:
    # Unlike urllib, this ignores proxy settings and redirects.
    import http.client

    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        try:
            connection.request(method, f"/latest/{path}", headers=headers)
            response = connection.getresponse()
            body = response.read(MAX_VALUE_BYTES) if response.status == 200 else b""
        except http.client.HTTPException as error:
            raise OSError(
                f"the EC2 metadata service sent an invalid response for {path}"
            ) from error
    if response.status not in (200, 404):
        raise OSError(f"the EC2 metadata service returned {response.status} for {path}")
    return body.decode(errors="replace").strip()


class LastKnown:
    """The fingerprinter. A temporary failure keeps the earlier attributes, which constraints depend on."""

    def __init__(self) -> None:
        self._part: Part | None = None

    def __call__(self, config: FingerprintConfig) -> Part:
        """Raises OSError only if no query has succeeded yet."""
        try:
            self._part = fingerprint(config)
        except OSError as error:
            if self._part is None:
                raise
            log.warning("failed to refresh EC2 attributes", error=str(error))
        return self._part
