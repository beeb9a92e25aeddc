"""Apply every kind of object, change each field through its own route, and see that drift reported and corrected.

tests/drill/test_directory.py does the same for a database, which needs whole hosts.
"""

import contextlib
import copy
import json
import socket
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.directory.apply import FrontEnd, apply_directory
from nomadpy.directory.files import Directory, read_directory
from nomadpy.directory.kinds import KINDS, WORKLOADS
from nomadpy.directory.plan import Clients, plan_directory, read_cluster
from nomadpy.directory.secrets import resolved
from nomadpy.local.specs.spec_file import Part
from nomadpy.sdk.testing import dev_agent
from tests.support.checkouts import CONFIG
from tests.support.s3_servers import s3_server

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

NOT_CHANGED_BY_HAND = {
    "The servers reject every value but the default": [
        *(
            f"namespace.{block}.{name}"
            for block in ("vault", "consul")
            for name in ("default", "allowed", "denied")
        ),
        "quota.limit.region",
        "binding_rule.auth_method",
    ],
    "Backups are never moved, so a plan reports another destination as an error": [
        "backup.storage.url",
        "backup.storage.endpoint",
    ],
}
OTHER_VALUES = {
    "spread": "binpack",
    "small": "",
    "gpu": "default",
    "nvidia/gpu": "amd/gpu",
    "12h": "13h",
    "443": "444",
    "22": "23",
    "readers": "other",
    "OIDC": "JWT",
    "local": "global",
    "RS256": "RS384",
    "private_key": "nomad",
    "kid": "",
    "role": "policy",
    '"support" in list.groups': '"sales" in list.groups',
    "hard-mandatory": "advisory",
    "job.Priority <= 70": "job.Priority <= 100",
    "webhook": "alertmanager",
    "critical": "warning",
    "10": "11",
    "false": "true",
}
BACKUP = """
backup {
  enabled = true

  storage {
    url               = "s3://BUCKET/cluster"
    endpoint          = "ENDPOINT"
    region            = "us-east-1"
    access_key_id     = "${secret.KEY_ID}"
    secret_access_key = "${secret.KEY}"
    ca_pem            = "CERTIFICATE"
  }

  schedule {
    interval      = "2h"
    test_interval = "24h"
    test_disk     = "1GiB"
    test_download = "2GiB"
    exclude       = ["default/cache"]

    keep {
      hourly = 0
      daily  = 7
      weekly = 4
    }
  }
}
"""


def key_pair():
    """Return a private key, its public key and a certificate, as PEM."""
    key, pem = rsa.generate_private_key(65537, 2048), serialization.Encoding.PEM
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "test")])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1)
    builder = builder.not_valid_before(datetime(2020, 1, 1, tzinfo=UTC))
    certificate = builder.not_valid_after(datetime(2050, 1, 1, tzinfo=UTC)).sign(
        key, hashes.SHA256()
    )
    return [
        key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ).decode(),
        key.public_key()
        .public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo)
        .decode(),
        certificate.public_bytes(pem).decode(),
    ]


@pytest.fixture(scope="module")
def keys():
    return key_pair(), key_pair()


@pytest.fixture(scope="module")
def receiver():
    """The URL of a port of our own, which refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}/a"


@pytest.fixture(scope="module")
def secrets(keys, receiver):
    return {
        "CLIENT_SECRET": "hunter1",
        "PRIVATE_KEY": keys[0][0],
        "PAGER_URL": f"{receiver}/hunter2",
        "RESULTS_URL": f"{receiver}/hunter3",
        "RESULTS_KEY": "whsec_" + "hunter44" * 4,
        "LOG_HEADERS": "key=hunter5",
        "API_KEY": "hunter6 with $ and # and 'quotes'",
        "KEY_ID": "hunter7",
        "KEY": "hunter8",
    }


def with_keys(text, keys):
    _, public_key, certificate = keys[0]
    return text.replace('"CERTIFICATE"', json.dumps(certificate)).replace(
        '"PUBLIC_KEY"', json.dumps(public_key)
    )


@pytest.fixture
def everything(repository, keys, receiver, secrets):
    text = Path(__file__).with_name("objects.hcl").read_text()
    repository.write("objects.hcl", with_keys(text, keys).replace("RECEIVER", receiver))
    repository.apply(repository.secrets(**secrets))
    return repository


def schema_fields(schema, prefix):
    for name, known in schema.items():
        if isinstance(known, Part):
            yield from schema_fields(known.fields, f"{prefix}.{name}")
        else:
            yield f"{prefix}.{name}"


def fields_of(spec, schema, names=(), route=()):
    """Yield each field that an object sets: its name in files, and the keys that lead to it in the API's form."""
    for name, known in schema.items():
        if (value := spec.get(known.wire)) is None:
            continue
        if not isinstance(known, Part):
            keys = [(key,) for key in value] if isinstance(value, dict) else [()]
            yield from (((*names, name), (*route, known.wire, *key)) for key in keys)
        elif known.many:
            yield from fields_of(value[0], known.fields, (*names, name), (*route, known.wire, 0))
        else:
            yield from fields_of(value, known.fields, (*names, name), (*route, known.wire))


def other_value(value, replacements):
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return 2 * value or 1
    if isinstance(value, list):
        return [other_value(item, replacements) for item in value] or ["80"]
    if isinstance(value, dict):
        return {key: other_value(item, replacements) for key, item in value.items()}
    if value.startswith("whsec_"):
        return value[:-1] + "5"
    return replacements.get(value, value + ("# x\n" if value.endswith(("}", "}\n")) else "x"))


def write_by_hand(api, key, spec, stored):
    """Use the object's own route, as its command or the web UI would."""
    if key.kind == "setting":
        api.put("/v1/cluster/settings", {"Set": {key.name: spec["Value"]}})
    elif key.kind == "variable":
        api.put(f"/v1/var/{key.label}", spec, {"namespace": key.namespace})
    elif key.kind == "backup":
        api.put("/v1/backup", {"Storage": spec["Storage"], "Schedule": spec["Schedule"]})
        if not spec["Enabled"]:
            api.delete("/v1/backup")
    else:
        identity = {"ID": stored.spec["ID"]} if "ID" in stored.spec else {}
        path = f"{KINDS[key.kind].route}/{identity.get('ID', key.label)}"
        api.put(path, spec | identity, {"namespace": key.namespace or None})


def change_each_field(api, directory, secrets, keys, recovery_path=""):
    """Return the fields whose drift was reported and corrected."""
    replacements = OTHER_VALUES | dict(zip(*keys, strict=True))
    corrected, rejections = set(), {}
    with Clients(api) as clients:
        assert not [
            row for row in plan_directory(clients, directory, secrets).changes if row.writes
        ]
        for row in directory.declarations:
            # Plans of this object alone are faster. The record still lists the others as created.
            alone = Directory(directory.name, [row])
            declared = resolved(row.spec, secrets.get)
            for names, route in fields_of(declared, KINDS[row.key.kind].schema):
                name = ".".join((row.key.kind, *names))
                if any(name in excluded for excluded in NOT_CHANGED_BY_HAND.values()):
                    continue
                before = read_cluster(api, alone, secrets).stored[row.key]
                holder = spec = copy.deepcopy(declared)
                for step in route[:-1]:
                    holder = holder[step]
                holder[route[-1]] = other_value(holder[route[-1]], replacements)
                try:
                    write_by_hand(api, row.key, spec, before)
                except ApiError as error:
                    rejections[name] = str(error)  # Another object must cover this field.
                    continue
                plan = plan_directory(clients, alone, secrets)
                [change] = [change for change in plan.changes if change.writes]
                assert (change.key, change.action, change.error) == (row.key, "update", ""), name
                paths = [field.path.replace(".0", "") for field in change.fields]
                assert any(f"{path}.".startswith(f"{'.'.join(names)}.") for path in paths), name
                assert "hunter" not in repr(change)
                apply_directory(clients, plan, FrontEnd(None, None), recovery_path)
                after = read_cluster(api, alone, secrets)
                assert not after.checked[row.key].changed_secrets, name
                assert stable(after.stored[row.key].spec) == stable(before.spec), name
                corrected.add(name)
    print(
        *(f"{name}: {error}" for name, error in rejections.items() if name not in corrected),
        sep="\n",
    )
    return corrected


def stable(spec):
    return {
        name: value for name, value in spec.items() if name not in ("ModifyIndex", "ModifyTime")
    }


def expected_fields(kinds):
    fields = {name for kind in kinds for name in schema_fields(KINDS[kind].schema, kind)}
    return fields - {name for names in NOT_CHANGED_BY_HAND.values() for name in names}


def test_drift_in_every_field_is_reported_and_corrected(api, everything, secrets, keys):
    directory = read_directory(str(everything.path), pytest.fail)
    corrected = change_each_field(api, directory, secrets, keys)
    assert corrected == expected_fields(KINDS.keys() - {"backup", *WORKLOADS})
    assert everything.plan(everything.secrets(**secrets), status=0) == {}


def test_every_write_and_deletion_can_name_the_version_that_it_expects(api, everything, secrets):
    directory = read_directory(str(everything.path), pytest.fail)
    stored = read_cluster(api, directory, secrets).stored
    rows = {row.key.kind: row for row in directory.declarations if KINDS[row.key.kind].route}
    for key, spec in ((row.key, resolved(row.spec, secrets.get)) for row in rows.values()):
        identity = {"ID": stored[key].spec["ID"]} if "ID" in stored[key].spec else {}
        path = f"{KINDS[key.kind].route}/{identity.get('ID', key.label)}"
        query = {"namespace": key.namespace or None, "cas": str(stored[key].modify_index)}
        api.put(path, spec | identity, query)
        for method, index in (("PUT", query["cas"]), ("PUT", "0"), ("DELETE", query["cas"])):
            body = spec | identity if method == "PUT" else None
            with pytest.raises(ApiError, match="after you read it") as conflict:
                api.request(method, path, body=body, query=query | {"cas": index}, doing=str(key))
            assert conflict.value.code == 409


def files_in(path):
    return {
        str(file.relative_to(path)): file.read_text() for file in path.rglob("*") if file.is_file()
    }


def test_exporting_and_applying_again_is_a_fixed_point(api, everything, secrets, planner, tmp_path):
    first, second, third = (tmp_path / name for name in ("first", "second", "third"))
    printed = everything.cli("cluster", "export", "-name=copy", str(first))
    assert "hunter" not in str(files_in(first))
    assert "PRIVATE KEY" not in str(files_in(first))
    everything.cli("cluster", "plan", planner, str(first))
    everything.cli("cluster", "apply", "-prune", str(first))
    everything.cli("cluster", "export", "-name=copy", str(second))
    assert files_in(second) == files_in(first)

    values = {
        "SSO_OIDC_CLIENT_SECRET": secrets["CLIENT_SECRET"],
        "ASSERTION_OIDC_CLIENT_ASSERTION_PRIVATE_KEY_PEM_KEY": secrets["PRIVATE_KEY"],
        "PAGER_URL": secrets["PAGER_URL"],
        "SHOP_RESULTS_URL": secrets["RESULTS_URL"],
        "SHOP_RESULTS_SECRET": secrets["RESULTS_KEY"],
        "TASK_LOGS_OTLP_HEADERS": secrets["LOG_HEADERS"],
        "SHOP_WEB_API_KEY": secrets["API_KEY"],
        "SHOP_WEB_MODE": "live",
    }
    assert all(name in printed for name in values)
    with dev_agent(CONFIG) as agent, contextlib.closing(Client(agent.settings)) as fresh:
        target = f"-address={fresh.settings.address}", f"-token={fresh.settings.token}"
        assert "Pass the values with -secrets" in everything.cli(
            "cluster", "apply", *target, str(first), status=1
        )
        assert [row["Name"] for row in fresh.get("/v1/namespaces")] == ["default"]
        everything.cli("cluster", "apply", *target, everything.secrets(**values), str(first))
        everything.cli("cluster", "export", "-name=copy", *target, str(third))
        assert everything.plan(*target, everything.secrets(**secrets), status=0) == {}
    assert files_in(third) == files_in(first)


@pytest.mark.long
def test_drift_in_the_backup_policy_is_reported_and_corrected(
    api, repository, secrets, keys, tmp_path
):
    recovery = tmp_path / "recovery.json"
    with s3_server() as s3:
        text = (
            with_keys(BACKUP, keys)
            .replace("BUCKET", s3.new_bucket())
            .replace("ENDPOINT", s3.endpoint)
        )
        repository.declare(text)
        assert "-recovery-file" in repository.apply(repository.secrets(**secrets), status=1)
        assert not api.get("/v1/backup")["Policy"]["Enabled"]
        repository.apply(repository.secrets(**secrets), f"-recovery-file={recovery}")
        assert (
            json.loads(recovery.read_text())["Keys"] == api.get("/v1/backup/recovery-file")["Keys"]
        )
        # As if that run had been interrupted before it wrote the file.
        recovery.unlink()
        assert "Wrote" in repository.apply(f"-recovery-file={recovery}")
        directory = read_directory(str(repository.path), pytest.fail)
        corrected = change_each_field(api, directory, secrets, keys, str(recovery))
        # The bucket decides its region.
        assert corrected | {"backup.storage.region"} == expected_fields(["backup"])

        repository.cli("cluster", "export", str(tmp_path / "exported"))
        assert "volume_backups" not in str(files_in(tmp_path / "exported"))
        repository.cli("cluster", "plan", str(tmp_path / "exported"))
        repository.declare(text.replace("/cluster", "/elsewhere"))
        assert "not moved" in repository.apply(repository.secrets(**secrets), status=1)
        repository.declare("")
        repository.apply("-prune")
        assert api.get("/v1/backup")["Policy"]["Enabled"]
