"""How to open and fill each form in nomadpy/ui/src/forms.ts, and how to create its object through the API."""

import base64
import dataclasses
import datetime
import json
import urllib.request
from collections.abc import Callable
from pathlib import Path

import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.real_cluster import SECOND, group, job, shell
from tests.support.ui.ui_stage import Stage
from tests.support.waiting import wait

MINE = "typed-by-me"
"""What a test enters in a form."""
READ_NODES = 'node { policy = "read" }'
# Nothing is delivered there unless an alert fires.
CHANNEL_URL = "http://127.0.0.1:9/"


@dataclasses.dataclass(frozen=True)
class Target:
    """An object on the test cluster. image: one in a registry on loopback, for applications."""

    stage: Stage
    name: str
    namespace: str
    directory: Path
    image: str

    def get(self, path):
        return self.stage.api.get(self.text(path), namespace=self.namespace)

    def put(self, path, body=None):
        return self.stage.api.put(self.text(path), body, namespace=self.namespace)

    def text(self, template):
        """Fill in NAME, NAMESPACE and ALLOCATION, and the node's ID for NODE."""
        if "ALLOCATION" in template:
            template = template.replace("ALLOCATION", self.get("/v1/job/NAME/allocations")[0]["ID"])
        template = template.replace("NODE", self.stage.names["node"])
        return template.replace("NAMESPACE", self.namespace).replace("NAME", self.name)


def namespace(target, mark):
    target.put("/v1/namespace/NAME", {"Name": target.name, "Description": mark})


def quota(target, mark):
    limits = [{"Region": "global", "RegionLimit": {"CPU": 500, "MemoryMB": -1}}]
    target.put("/v1/quota/NAME", {"Name": target.name, "Description": mark, "Limits": limits})


def node_pool(target, mark):
    target.put("/v1/node/pool/NAME", {"Name": target.name, "Description": mark})


def policy(target, mark):
    target.put("/v1/acl/policy/NAME", {"Name": target.name, "Rules": f"# {mark}\n{READ_NODES}"})


def admission(target, mark):
    body = {"Name": target.name, "Description": mark, "EnforcementLevel": "advisory"}
    target.put("/v1/sentinel/policy/NAME", body | {"Policy": "true"})


def role(target, mark):
    ids = [row["ID"] for row in target.get("/v1/acl/roles") if row["Name"] == target.name]
    body = {"Name": target.name, "Description": mark, "Policies": [{"Name": "teammate"}]}
    target.put("/".join(["/v1/acl/role", *ids]), body | {"ID": "".join(ids)})


def token(target, _mark):
    target.put("/v1/acl/token", {"Name": target.name, "Type": "client", "Policies": ["teammate"]})


def _private_key():
    return ec.generate_private_key(ec.SECP256R1())


def _method(target, mark):
    public = _private_key().public_key()
    pem = public.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return {
        "Name": target.name,
        "Type": "JWT",
        "TokenLocality": "local",
        "MaxTokenTTL": "1h",
        "Config": {"JWTValidationPubKeys": [pem.decode()], "BoundAudiences": [mark]},
    }


def auth_method(target, mark):
    target.put("/v1/acl/auth-method", _method(target, mark))


def binding_rule(target, _mark):
    body = {"AuthMethod": "shared", "BindType": "policy", "BindName": "teammate"}
    target.put("/v1/acl/binding-rule", body | {"Description": target.name})


def shared_method(target):
    if "shared" not in [row["Name"] for row in target.get("/v1/acl/auth-methods")]:
        auth_method(dataclasses.replace(target, name="shared"), "shared")


def channel(target, mark):
    target.put("/v1/alerts/channel/NAME", {"Name": target.name, "URL": CHANNEL_URL + mark})


def silence(target, mark):
    body = {"Subject": f"job/{target.name}", "Duration": 3600 * SECOND, "Comment": mark}
    target.put("/v1/alerts/silences", body)


def _key_pair(mark):
    key = _private_key()
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, mark)])
    now = datetime.datetime.now(datetime.UTC)
    day = datetime.timedelta(days=1)
    signed = (
        x509.CertificateBuilder(subject, subject, key.public_key(), 1, now - day, now + 90 * day)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(f"{mark}.test")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return signed.public_bytes(pem).decode(), private.decode()


def certificate(target, mark):
    chain, key = _key_pair(mark)
    body = {"Name": target.name, "Certificate": chain, "PrivateKey": key}
    target.put("/v1/ingress/certificate/NAME", body)


def _certificate_fields(_target):
    return dict(zip(("Certificate chain", "Private key"), _key_pair(MINE), strict=True))


def variable(target, mark):
    target.put("/v1/var/NAME", {"Items": {"password": "old", "note": mark}})


def key(target, mark):
    value = base64.b64encode(mark.encode()).decode()
    target.put("/v1/kv/txn", [{"KV": {"Verb": "set", "Key": target.name, "Value": value}}])


def _job_file(target, mark):
    """The file names no namespace, so it can run in any."""
    task = 'task "main" {\ndriver = "raw_exec"\nconfig { command = "/bin/true" }\n}'
    return f'job "{target.name}" {{\nmeta {{ note = "{mark}" }}\ngroup "group" {{\ncount = 0\n{task}\n}}\n}}'


def idle_job(target, mark):
    source = _job_file(target, mark)
    parsed = target.put("/v1/jobs/parse", {"JobHCL": source})
    target.put("/v1/jobs", {"Job": parsed, "Submission": {"Source": source, "Format": "hcl2"}})


def batch_job(target, mark):
    """Batch jobs have no deployments, which would disable scaling."""
    count = 2 if mark == "theirs" else 1
    sleepers = group(shell("exec sleep 600"), count=count)
    target.put("/v1/jobs", {"Job": job(target.name, sleepers, kind="batch")})
    wait(
        lambda: "running" in [row["ClientStatus"] for row in target.get("/v1/job/NAME/allocations")]
    )


def parameterized_job(target, mark):
    spec = job(target.name, group(shell("true")), kind="batch", Meta={"note": mark})
    target.put("/v1/jobs", {"Job": spec | {"ParameterizedJob": {"MetaOptional": ["width"]}}})


def node(target, mark):
    body = {"Meta": {"note": mark}}
    assert target.stage.api.send("POST", "/v1/client/metadata", body).status == 200


def draining_node(target, mark):
    """A drain without a deadline waits for a batch job."""
    node(target, mark)
    if not target.get("/v1/node/NODE")["Drain"]:
        batch_job(target, "original")
        target.put("/v1/node/NODE/drain", {"DrainSpec": {"Deadline": 0}})


def _compose_file(target, mark):
    web = {
        "image": target.image,
        "network_mode": "none",
        "init": True,
        "restart": "always",
        "mem_limit": "32m",
        "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
        "environment": {"NOTE": mark, "KEY": "${KEY:-none}"},
    }
    return yaml.safe_dump({"name": target.name, "services": {"web": web}})


def application(target, mark):
    (target.directory / "compose.yaml").write_text(_compose_file(target, mark))
    target.stage.cli("up", "-monitor=false", f"-namespace={target.namespace}", cwd=target.directory)


def _ensure_application(target):
    if not any(row["ID"] == f"{target.name}-web" for row in target.get("/v1/jobs")):
        application(target, "original")


def application_variable(target, mark):
    _ensure_application(target)
    target.put("/v1/var/nomad/jobs/~env-NAME", {"Items": {"KEY": mark}})


def scaled_application(target, mark):
    _ensure_application(target)
    if mark == "theirs":
        target.stage.cli("stack", "scale", f"-namespace={target.namespace}", target.name, "web=2")


def _snapshot_fields(target):
    """Save a snapshot, and then create an object that restoring it removes."""
    file = target.directory / "state.snap"
    headers = {"X-Nomad-Token": target.stage.api.token}
    url = f"{target.stage.address}/v1/operator/snapshot"
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers)) as response:
        file.write_bytes(response.read())
    namespace(dataclasses.replace(target, name=f"{target.name}-later"), "later")
    return {"Snapshot": file}


def show_a_backup(page):
    """The restore button needs a backup. tests/ui/test_database_restore.py restores a real one."""
    check = {"Tone": "good", "Text": "backed up", "Time": 10**18, "Detail": ""}
    store = {"Kind": "other", "ID": "", "Name": "data", "NodeIDs": []}
    store |= dict.fromkeys(("Replica", "Backup", "Restore"), check)
    body = {"Stores": [store], "Steps": [], "Unchecked": []}
    page.route("**/ui/api/stack-data/*", lambda route: route.fulfill(json=body))


@dataclasses.dataclass(frozen=True)
class Case:
    """One form. Its texts can have the placeholders of `Target.text`."""

    page: str
    button: str
    """The button or link that opens the form."""
    write: Callable[[Target, str], object]
    """Creates the object, or changes it as another user would. Its second argument is a text to store in it."""
    fields: dict[str, object] | Callable[[Target], dict[str, object]]
    """What to enter, by label."""
    changes: str | None
    """The kind of object that submitting it changes, as in `read_state`. It is empty for a download, and None
    if this cluster cannot complete the action.
    """
    submit: tuple[str, ...] = ("Save",)
    """The buttons to press. All but the last lead to a plan or a warning."""
    is_namespaced: bool = False
    conflict: str | None = "theirs"
    """What the form shows after a concurrent change. None if the action does not depend on the object's version."""
    is_secret: bool = False
    prepare: Callable[[Target], object] = lambda _target: None
    """Creates what the form needs besides its own object."""
    intercept: Callable[[object], object] = lambda _page: None


EXISTS = "already exists"
_NAMED = {"Name": "NAME", "Description": MINE}
_APPLICATION = "/applications/NAME@NAMESPACE"


def _new_and_edit(kind, noun, page, write, new_fields=()):
    fields = _NAMED | dict(new_fields)
    return {
        f"{kind}-new": Case(page, f"New {noun}", write, fields, kind, conflict=EXISTS),
        f"{kind}-edit": Case(page, "Edit NAME", write, {"Description": MINE}, kind),
    }


def _in_namespace(*arguments, **options):
    return Case(*arguments, is_namespaced=True, **options)


CASES = {
    **_new_and_edit("admission", "policy", "/admission", admission),
    **_new_and_edit("namespace", "namespace", "/namespaces", namespace),
    **_new_and_edit("node-pool", "node pool", "/node-pools", node_pool),
    **_new_and_edit("policy", "policy", "/administration/policies", policy),
    **_new_and_edit("quota", "quota", "/quotas", quota),
    **_new_and_edit("role", "role", "/administration/roles", role, {"teammate": True}),
    "token-new": Case(
        "/administration/tokens",
        "New token",
        token,
        {"Name": "NAME", "Permissions": "management", "Expires": "never"},
        "token",
        ("Create token",),
        conflict=None,
    ),
    "auth-method-new": Case(
        "/administration/auth-methods",
        "New auth method",
        auth_method,
        lambda target: {"Specification": json.dumps(_method(target, MINE))},
        "auth-method",
        conflict=EXISTS,
    ),
    "binding-rule-new": Case(
        "/administration/auth-methods",
        "New binding rule",
        binding_rule,
        {"Description": "NAME", "Role or policy name": MINE},
        "binding-rule",
        conflict=None,
        prepare=shared_method,
    ),
    "channel-new": _in_namespace(
        "/alerts",
        "New channel",
        channel,
        {"Name": "NAME", "URL": CHANNEL_URL + MINE},
        "channel",
        conflict=EXISTS,
    ),
    "silence-new": _in_namespace(
        "/alerts",
        "New silence",
        silence,
        {"Subject": "job/NAME", "Comment": MINE},
        "silence",
        ("Silence", "Silence anyway"),
        conflict=EXISTS,
    ),
    "certificate-new": _in_namespace(
        "/ingress/certificates",
        "Upload a certificate",
        certificate,
        lambda target: {"Certificate name": "NAME"} | _certificate_fields(target),
        "certificate",
        ("Upload",),
        conflict=EXISTS,
    ),
    "certificate-edit": _in_namespace(
        "/ingress/certificates",
        "Replace certificate NAME",
        certificate,
        _certificate_fields,
        "certificate",
        ("Upload",),
    ),
    "variable-new": _in_namespace(
        "/variables",
        "New variable",
        variable,
        {"Path": "NAME", "Key": "password", "Value of": MINE},
        "variable",
        conflict=EXISTS,
    ),
    "variable-edit": _in_namespace(
        "/variables/var/NAME@NAMESPACE",
        "Edit",
        variable,
        {"Value of password": MINE},
        "variable",
        conflict="Items.note",
        is_secret=True,
    ),
    "key-new": _in_namespace(
        "/kv", "New key", key, {"Key": "NAME", "Value": MINE}, "key", conflict=EXISTS
    ),
    "key-edit": _in_namespace(
        "/kv/key?key=NAME&in=NAMESPACE",
        "Edit",
        key,
        {"Value": MINE},
        "key",
        conflict="Value",
        is_secret=True,
    ),
    "job-new": _in_namespace(
        "/jobs",
        "New job",
        idle_job,
        lambda target: {"Job file": _job_file(target, MINE)},
        "job",
        ("Plan", "Run job"),
        conflict=EXISTS,
    ),
    "job-edit": _in_namespace(
        "/jobs/NAME@NAMESPACE/definition",
        "Edit",
        idle_job,
        lambda target: {"Job file": _job_file(target, MINE)},
        "job",
        ("Plan", "Run job"),
    ),
    "job-dispatch": _in_namespace(
        "/jobs/NAME@NAMESPACE",
        "Dispatch",
        parameterized_job,
        {"width": MINE},
        "run",
        ("Dispatch",),
        conflict=None,
    ),
    "job-scale": _in_namespace(
        "/jobs/NAME@NAMESPACE",
        "Set count of group",
        batch_job,
        {"Count": "3"},
        "job",
        ("Scale",),
        conflict="Count: 1 → 2",
    ),
    "allocation-restart": _in_namespace(
        "/allocations/ALLOCATION",
        "Restart",
        batch_job,
        {"Include tasks": True},
        "restarts",
        ("Restart",),
        conflict=None,
    ),
    "node-drain": Case(
        "/clients/NODE",
        "Drain",
        node,
        {"Force-stop": "never", "Also stop system jobs": False},
        "node",
        ("Drain",),
        conflict=None,
    ),
    "node-drain-cancel": Case(
        "/clients/NODE",
        "Cancel drain",
        draining_node,
        {"Make the node eligible": False},
        "node",
        ("End the drain",),
        conflict=None,
    ),
    "snapshot-restore": Case(
        "/servers/snapshots",
        "Restore a snapshot",
        node,
        _snapshot_fields,
        "namespace",
        ("Restore",),
        conflict=None,
    ),
    "application-new": _in_namespace(
        "/applications",
        "New application",
        application,
        lambda target: {"compose.yaml": _compose_file(target, MINE)},
        "job",
        ("Review and deploy", "Deploy"),
        conflict=EXISTS,
    ),
    "application-edit": _in_namespace(
        f"{_APPLICATION}/settings",
        "Edit",
        application,
        lambda target: {"compose.yaml": _compose_file(target, MINE)},
        "job",
        ("Review and deploy", "Deploy"),
    ),
    "application-variable-new": _in_namespace(
        f"{_APPLICATION}/settings",
        "Add a variable",
        application_variable,
        {"Name": "KEY", "New value": MINE},
        "variable",
        conflict=EXISTS,
        prepare=_ensure_application,
    ),
    "application-variable-edit": _in_namespace(
        f"{_APPLICATION}/settings",
        "Change KEY",
        application_variable,
        {"New value": MINE},
        "variable",
        conflict="KEY",
        is_secret=True,
    ),
    "application-scale": _in_namespace(
        _APPLICATION,
        "Scale web",
        scaled_application,
        {"Instances": "3"},
        "job",
        ("Scale",),
        conflict="Count: 1 → 2",
    ),
    "application-restore": _in_namespace(
        _APPLICATION,
        "Restore data",
        application_variable,
        {"Time to restore to": "2026-01-02T03:04:05"},
        None,
        conflict=None,
        intercept=show_a_backup,
    ),
    "file-download": _in_namespace(
        f"{_APPLICATION}/shell",
        "Download a file",
        application_variable,
        {"Path in the container": "/version"},
        "",
        ("Download",),
        conflict=None,
    ),
}

_LISTS = {
    "admission": ("/v1/sentinel/policies", "Name"),
    "auth-method": ("/v1/acl/auth-methods", "Name"),
    "binding-rule": ("/v1/acl/binding-rules", "Description ID"),
    "certificate": ("/v1/ingress/certificates", "Name"),
    "channel": ("/v1/alerts/channels", "Name"),
    "job": ("/v1/jobs", "ID"),
    "namespace": ("/v1/namespaces", "Name"),
    "node-pool": ("/v1/node/pools", "Name"),
    "policy": ("/v1/acl/policies", "Name"),
    "quota": ("/v1/quotas", "Name"),
    "role": ("/v1/acl/roles", "Name"),
    "silence": ("/v1/alerts/silences", "Subject"),
    "token": ("/v1/acl/tokens", "Name AccessorID"),
    "variable": ("/v1/vars", "Path"),
}


def read_state(api):
    """Return the version of everything that a form can change, by its kind, namespace and name."""
    state = {}
    for kind, (path, name_fields) in _LISTS.items():
        for row in api.get(path, namespace="*") or ():
            name = " ".join(row[field] for field in name_fields.split())
            version = row.get("JobModifyIndex") or row.get("ModifyIndex") or row["EndTime"]
            state["run" if row.get("ParentID") else kind, row.get("Namespace", ""), name] = version
    for scope in ("default", "team"):
        for entry in api.get("/v1/kv/entries", namespace=scope, local="true") or ():
            state["key", scope, entry["Key"]] = entry["ModifyIndex"]
    for alloc in api.get("/v1/allocations", namespace="*"):
        if restarts := sum(task["Restarts"] for task in (alloc["TaskStates"] or {}).values()):
            state["restarts", alloc["Namespace"], alloc["Name"]] = restarts
    for row in api.get("/v1/nodes"):
        state["node", "", row["Name"]] = (row["Drain"], row["SchedulingEligibility"])
    return state
