"""One job that uses every Vault template function, and its recording from a real Nomad and a real Vault.

To record again, run `python -m tests.support.vault.comparison`. A proxy between the two programs records each request with its
response, so a replay answers only the requests that Nomad sent. The tokens and keys in it belonged to a temporary Vault.
"""

import contextlib
import http.server
import json
import tempfile
import threading
from pathlib import Path

from tests.compare.programs import find_nomad
from tests.support.vault.real_agent import RealAgent, job, vault_block
from tests.support.vault.real_vault import Postgres, RealVault, send

RECORDING = Path(__file__).resolve().parents[2] / "vault/recordings/nomad_with_vault.json"

VERSION_2 = {
    "app": {"password": "s3cr3t <&> é", "user_name": "app", "empty": ""},
    "typed": {"port": 5432, "big": 2**53, "ratio": 0.5, "on": True, "none": None}
    | {"list": [1, "a"], "map": {"a": {"b": 2}}},
    "site/example.com": {"key": "dotted"},
    "site/a b~c": {"key": "spaced"},
    "site/deep/leaf": {"key": "leaf"},
    "data/inner": {"key": "inner"},
}
VERSION_1 = {"app": {"password": "old-one"}, "data/inner": {"key": "literal"}}


def _with(call, body):
    return f"{{{{ with {call} }}}}{body}{{{{ end }}}}"


_APP, _TYPED = 'secret "secret/data/app"', 'secret "secret/data/typed"'
KV_TEMPLATES = {
    "v2": _with(_APP, '{{ .Data.data.password }} {{ index .Data.data "user_name" }}'),
    "v2-short": _with('secret "/secret/app/"', "{{ .Data.data.password }}"),
    "v2-as-v1": _with('secret "secret/app"', "{{ .Data.password }}"),
    "v2-inner": _with('secret "secret/data/data/inner"', "{{ .Data.data.key }}"),
    "v2-range": _with(_APP, "{{ range $k, $v := .Data.data }}{{ $k }}={{ $v }}\n{{ end }}"),
    "v2-missing": _with(_APP, '{{ .Data.data.no }}|{{ index .Data.data "no" }}|{{ or .Data.data.no "x" }}'),
    "v2-fields": _with(_APP, "{{ .LeaseID }}|{{ .LeaseDuration }}|{{ .Renewable }}|{{ .Warnings }}|{{ .Data.metadata.destroyed }}"),
    "v2-json": _with(_APP, "{{ .Data.data | toJSON }} {{ .Data.data.password | base64Encode }}"),
    "v2-direct": '{{ (secret (printf "secret/data/%s" "app")).Data.data.password }}',
    "v2-escaped": _with('secret "secret/site/a b~c"', "{{ .Data.data.key }}"),
    "v2-subkeys": _with('secret "secret/subkeys/app"', "{{ .Data.subkeys | toJSON }}"),
    "typed-text": _with(_TYPED, "{{ range $k, $v := .Data.data }}{{ $k }}={{ $v }}\n{{ end }}"),
    "typed-json": _with(_TYPED, "{{ .Data.data | toJSON }}\n{{ .Data.data | toJSONPretty }}"),
    "typed-sprig": _with(_TYPED, "{{ .Data.data | sprig_toJson }} {{ .Data.data.port | sprig_int | add 1 }}"),
    "typed-yaml": _with(_TYPED, "{{ .Data.data | toYAML }}"),
    "typed-number": _with(_TYPED, '{{ printf "%s" .Data.data.port }} {{ eq .Data.data.port "5432" }}'),
    "v1": _with('secret "old/app"', "{{ .Data.password }}"),
    "v1-data": _with('secret "old/data/inner"', "{{ .Data.key }}"),
    "list-v2": '{{ secrets "secret/site/" }} {{ secrets "secret/metadata/site" }} {{ secrets "secret/data" }}',
    "list-v1": '{{ secrets "old" }} {{ secrets "old/nothing" }}',
    "list-read": '{{ range secrets "secret/site/deep" }}'
    + _with('secret (print "secret/site/deep/" .)', "{{ .Data.data.key }}")
    + "{{ end }}",
}  # fmt: skip
"""These also work in the built-in mode."""
STABLE_TEMPLATES = KV_TEMPLATES | {
    "version": _with('secret "secret/rotated?version=1"', "{{ .Data.data.v }} {{ .Data.metadata.version }}"),
    "metadata": _with('secret "secret/metadata/rotated"', "{{ .Data.current_version }}"),
    "write": _with('secret "sys/tools/hash/sha2-256" "input = YQ==" ""', "{{ .Data.sum }}"),
    "write-v2": _with('secret "secret/written" "a=b=c"', "{{ .Data.version }}"),
}  # fmt: skip
"""These give the same files with any Vault."""
TEMPLATES = STABLE_TEMPLATES | {
    "database": _with('secret "database/creds/app"', "{{ .Data.username }} {{ .LeaseDuration }} {{ .Renewable }} {{ .LeaseID }}"),
    "issue": _with('secret "pki/issue/web" "common_name=a.example.test" "ttl=1h"', "{{ .Data.certificate }}|{{ .Data.ca_chain }}|{{ .Data.expiration }}"),
    "pkiCert": _with('pkiCert "pki/issue/web" "common_name=b.example.test" "ttl=1h"', "{{ .Cert }}|{{ .Key }}|{{ .CA }}|{{ .CAChain }}|{{ .Data.Cert }}"),
    "token": '{{ env "VAULT_TOKEN" }}',
}  # fmt: skip
SECRET_BLOCKS = [
    {"Name": "two", "Provider": "vault", "Path": "secret/data/app", "Config": {"engine": "kv_v2"}},
    {"Name": "one", "Provider": "vault", "Path": "old/app"},
]
ENV = {"FROM_BLOCKS": "${secret.two.password} ${secret.one.password}"}


def rendered_files(agent, vault, postgres):
    """Fill a new Vault, run the job, and return its files by name."""
    agent.cli("setup", "vault", "-y", **vault.environment)
    vault.add_role("all", ["secret/*", "old/*", "pki/*", "database/*", "sys/tools/*"])
    vault.add_pki()
    vault.add_database(postgres, ttl="1h", max_ttl="24h")
    for key, data in VERSION_2.items():
        vault.put(key.replace(" ", "%20"), **data)
    for key, data in VERSION_1.items():
        vault.write(f"old/{key}", **data)
    vault.put("rotated", v="first")
    vault.put("rotated", v="second")
    script = 'printf %s "$FROM_BLOCKS" > secrets/tmp; mv secrets/tmp secrets/env'
    fields = {"Vault": {"Role": "all"}, "Secrets": SECRET_BLOCKS, "Env": ENV}
    task = agent.run(job("all", TEMPLATES, script=script, **fields)).until_running()
    task.until(lambda: task.file("env"), "the task's script")
    return {name: task.file(name) for name in (*TEMPLATES, "env", "vault_token")}


def other_responses(vault, token):
    """Return the responses that the job does not cause, by name."""
    lease = json.loads(vault.send("GET", "database/creds/app", token=token)[1])["lease_id"]
    renewal = {"lease_id": lease, "increment": 3600}
    responses = {
        "renewed token": vault.send("PUT", "auth/token/renew-self", {}, token),
        "renewed lease": vault.send("PUT", "sys/leases/renew", renewal, token),
        "unknown lease": vault.send("PUT", "sys/leases/renew", {"lease_id": lease + "x"}, token),
        "unknown role": vault.send("PUT", "auth/jwt-nomad/login", {"jwt": "a.b.c", "role": "no"}),
        "unknown name": vault.send("PUT", "pki/issue/web", {"common_name": "hush.invalid"}, token),
        "missing": vault.send("GET", "secret/data/nothing", token=token),
        "denied": vault.send("GET", "sys/mounts", token=token),
        "invalid token": vault.send("PUT", "auth/token/renew-self", {}, "nobody"),
    }
    vault.seal()
    responses["sealed"] = vault.send("GET", "secret/data/app", token=token)
    responses["sealed status"] = vault.send("GET", "sys/seal-status")
    return responses


@contextlib.contextmanager
def _recording_proxy(vault, exchanges):
    class Handler(http.server.BaseHTTPRequestHandler):
        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            headers = {"X-Vault-Token": self.headers.get("X-Vault-Token", "")}
            status, text = send(vault.address + self.path, self.command, body or None, headers)
            sent = {k: v for k, v in json.loads(body or "{}").items() if k != "jwt"}
            exchange = {"method": self.command, "url": self.path, "body": sent}
            if not any(exchange.items() <= recorded.items() for recorded in exchanges):
                exchanges.append(exchange | {"status": status, "response": text})
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(text.encode())

        do_GET = do_PUT = do_POST = forward  # noqa: N815

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def record():
    """Run the job on a real Nomad, and return the recording."""
    exchanges = []
    with (
        tempfile.TemporaryDirectory() as directory,
        Postgres() as postgres,
        RealVault(Path(directory)) as vault,
        _recording_proxy(vault, exchanges) as address,
        RealAgent(vault_block(address), program=[find_nomad()], poll="5m") as nomad,
    ):
        files = rendered_files(nomad, vault, postgres)
        exchanges = sorted(exchanges, key=lambda exchange: exchange["url"])
        others = other_responses(vault, files["vault_token"])
    return {"files": files, "exchanges": exchanges, "others": others}


if __name__ == "__main__":
    # Secret scanners would report tokens with Vault's prefix.
    RECORDING.write_text(json.dumps(record(), indent=1).replace("hvs.", "test.") + "\n")
