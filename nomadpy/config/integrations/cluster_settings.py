"""The allow list of settings that `cluster set` can change.

An API token must not become root on a host, so nothing here names a command or a host's file. That excludes ACME's DNS hook,
restic's local, sftp and rclone repositories, and all environment variables other than storage credentials.
"""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nomadpy.config.integrations.observability_settings import address_errors
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.config.task_logs import FACILITIES
from nomadpy.models.faults import NODE_FAULTS_SETTING
from nomadpy.models.network import perimeter

MAX_VALUE_BYTES = 16 << 10
REDACTED = "<redacted>"
REPOSITORY = "volume_backups.repository"
PASSWORD = "volume_backups.password"  # noqa: S105 - the setting's name
CA_PEM = "volume_backups.ca_pem"
CA_VARIABLE = "NOMADPY_CA_PEM"
"""Carries that setting in a block's environment."""
_CERTIFICATES = r"(-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----\s*)+"
_ENVIRONMENT = "volume_backups.environment."
_STORAGE_VARIABLES = """
AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN AWS_DEFAULT_REGION B2_ACCOUNT_ID B2_ACCOUNT_KEY
AZURE_ACCOUNT_NAME AZURE_ACCOUNT_KEY AZURE_ACCOUNT_SAS RESTIC_REST_USERNAME RESTIC_REST_PASSWORD
""".split()
_NETWORKS = r"[0-9a-fA-F.:/, ]+"
_NETWORKS_EXPECTED = f"up to {perimeter.MAX_NETWORKS} comma-separated addresses or CIDR blocks, such as 10.0.0.0/8,203.0.113.7"


class Setting(NamedTuple):
    """`expected` describes the values that match `pattern`."""

    pattern: str = r"[^\x00-\x1f\x7f]+"
    expected: str = "one line of text"
    is_secret: bool = False


_ENDPOINT = Setting(
    r"https?://[\w.:\[\]-]+(/[\w./~%-]*)?",
    "an http:// or https:// URL without credentials or a query",
)
_HEADER = r"[\w!#$%&'*+.^`|~-]+=[!-+\--~][ -+\--~]*"
_HEADERS = Setting(
    f"{_HEADER}(,{_HEADER})*", "NAME=VALUE pairs, separated by commas", is_secret=True
)
_CA_CERTIFICATES = Setting(_CERTIFICATES, "PEM certificates only; use KEY=@FILE")

SETTINGS = {
    "acme.accept_terms": Setting("true", "true, to accept the CA's terms of service"),
    "acme.email": Setting(r"[\w.+%'=-]+@[\w.-]+", "an email address"),
    "acme.directory": Setting(r"https://[\w.:\[\]-]+(/[!-~]*)?", "an https:// URL"),
    "acme.ca_pem": Setting(
        _CERTIFICATES,
        "PEM certificates only; use acme.ca_pem=@FILE",
    ),
    "acme.eab_key_id": Setting(),
    "acme.eab_hmac_key": Setting(r"[\w+/-]+=*", "base64 text", is_secret=True),
    # No setting turns the audit log off, or keeps less of it than the default.
    "audit.enabled": Setting("true", "true, to record every request"),
    "audit.delivery_guarantee": Setting("enforced|best-effort", "enforced or best-effort"),
    "audit.rotate_max_files": Setting(r"[4-9]|[1-9]\d{1,3}", "a number from 4 to 9999"),
    NODE_FAULTS_SETTING: Setting("true|false", "true or false"),
    perimeter.DYNAMIC_PORTS_SETTING: Setting(
        f"all|none|{_NETWORKS}", f"all, none, or {_NETWORKS_EXPECTED}"
    ),
    perimeter.TRUSTED_SETTING: Setting(_NETWORKS, _NETWORKS_EXPECTED),
    "task_logs.otlp.endpoint": _ENDPOINT,
    "task_logs.otlp.headers": _HEADERS,
    "task_logs.otlp.ca_pem": _CA_CERTIFICATES,
    "task_logs.syslog.address": Setting(
        r"(tcp|tls|udp)://[\w.:\[\]-]+", "a tcp://, tls:// or udp:// address"
    ),
    "task_logs.syslog.facility": Setting("|".join(FACILITIES), f"one of {', '.join(FACILITIES)}"),
    "task_logs.syslog.ca_pem": _CA_CERTIFICATES,
    "tracing.otlp_endpoint": _ENDPOINT,
    "tracing.headers": _HEADERS,
    "tracing.ca_pem": _CA_CERTIFICATES,
    REPOSITORY: Setting(
        r"(s3:|b2:|azure:|rest:https?://)[!-~]+",
        "an s3:, b2:, azure: or rest: location; other repositories need a volume_backups block in each client's configuration",
        is_secret=True,
    ),
    CA_PEM: Setting(_CERTIFICATES, f"PEM certificates only; use {CA_PEM}=@FILE"),
    PASSWORD: Setting(is_secret=True),
    **{_ENVIRONMENT + name: Setting(is_secret=True) for name in _STORAGE_VARIABLES},
}

_REQUIRED = {
    "acme.": ("acme.accept_terms",),
    "acme.eab_": ("acme.eab_key_id", "acme.eab_hmac_key"),
    "audit.": ("audit.enabled",),
    "task_logs.otlp.": ("task_logs.otlp.endpoint",),
    "task_logs.syslog.": ("task_logs.syslog.address",),
    "tracing.": ("tracing.otlp_endpoint",),
    "volume_backups.": (REPOSITORY, PASSWORD),
}


def unknown_setting(name: str) -> str:
    """Return the error for a name outside the allow list. A name without a dot may be a misplaced secret, so it is left out."""
    subject = name if re.fullmatch(r"[a-z_]{1,32}\.[\w.]{1,64}", name) else "that name"
    return f"{subject} is not a cluster-wide setting. Use the agents' configuration files, or choose from: {', '.join(SETTINGS)}"


def value_errors(values: Mapping[str, str]) -> Iterator[str]:
    """Yield an error for each unknown name or invalid value. Errors never quote a value."""
    for name, value in values.items():
        if name not in SETTINGS:
            yield unknown_setting(name)
        elif not value:
            yield f"{name} is empty; to remove it, run `nomadpy cluster unset {name}`"
        elif len(value.encode()) > MAX_VALUE_BYTES:
            yield f"{name} is larger than {MAX_VALUE_BYTES >> 10} KiB"
        elif not re.fullmatch(SETTINGS[name].pattern, value, re.ASCII):
            yield f"{name} must be {SETTINGS[name].expected}"
        elif name.startswith("network.") and value != perimeter.ALL:
            try:
                perimeter.parse_networks(value)
            except ValueError:
                yield f"{name} must be {SETTINGS[name].expected}"
        else:
            yield from address_errors(name, value)


def missing_errors(names: list[str]) -> Iterator[str]:
    """Yield an error for each group of settings that is incomplete."""
    for prefix, required in _REQUIRED.items():
        present = [name for name in names if name.startswith(prefix)]
        if present and (missing := [name for name in required if name not in names]):
            yield f"{present[0]} requires {' and '.join(missing)}; set or unset them together"


def displayed(name: str, value: str) -> str:
    """Return a value without its secret."""
    if name == REPOSITORY:
        return re.sub(r"^(\w+:(?:\w+://)?).*@", rf"\1{REDACTED}@", value)
    return REDACTED if SETTINGS[name].is_secret else value


def volume_backups_block(values: Mapping[str, str]) -> VolumeBackupsBlock:
    """Return the block for valid settings. It has no repository if they do not configure backups."""
    if REPOSITORY not in values or PASSWORD not in values:
        return VolumeBackupsBlock()
    environment = {
        name: values[_ENVIRONMENT + name]
        for name in _STORAGE_VARIABLES
        if _ENVIRONMENT + name in values
    }
    if CA_PEM in values:
        environment[CA_VARIABLE] = values[CA_PEM]
    return VolumeBackupsBlock(
        repository=values[REPOSITORY],
        environment={**environment, "RESTIC_PASSWORD": values[PASSWORD]},
    )
