"""The requests that applications send to Vault, and what a real one responds. To record them again:

python -m tests.support.vault.api_recording
"""

import json
import tempfile
from pathlib import Path

from tests.support.vault.real_vault import RealVault, send

FILE = Path(__file__).parents[2] / "vault/recordings/http_api.json"
DATA = {"password": "hush", "port": 5432, "tls": {"ca": "é"}}
SECRETS = ("app/db", "app/a b.c", "app/sub/key", "private")
"""In the mounts `secret` and `old`. The token can read those below `app`."""
REQUESTS = (
    "GET secret/data/app/db",
    "GET secret/data/app/db?version=0",
    "GET secret/data/app/db?version=x",
    "GET secret/data/app/a%20b.c",
    "GET secret/data/app/missing",
    "GET secret/data/private",
    "GET secret/metadata/app/db",
    "GET secret/subkeys/app/db",
    "GET secret/app/db",
    "LIST secret/metadata/app",
    "GET secret/metadata/app/?list=true",
    "LIST secret/metadata/app/missing",
    "GET old/app/db",
    "GET old/app/missing",
    "GET old/private",
    "LIST old/app",
    "GET sys/internal/ui/mounts/secret/app/db",
    "GET sys/internal/ui/mounts/old",
    "GET auth/token/lookup-self",
    "POST auth/token/renew-self",
    "PUT auth/token/renew-self",
    "GET sys/health anonymous",
    "HEAD sys/health anonymous",
    "GET sys/seal-status anonymous",
    "GET sys/init anonymous",
    "GET sys/leader anonymous",
    "GET secret/data/app/db anonymous",
    "GET auth/token/lookup-self anonymous",
)
_VARYING = frozenset(
    """
    accessor client_token cluster_id cluster_name created_time creation_time current_version display_name expire_time id issue_time
    request_id server_time_utc storage_type ttl updated_time version versions errors warnings
    build_date last_updated_by policies token_policies uuid
    """.split()
)


def exchanges(address, token):
    """Return each request's status and body. Of values that vary, only the type and emptiness are kept."""
    responses = {}
    for request in REQUESTS:
        method, path, *anonymous = request.split()
        headers = {} if anonymous else {"X-Vault-Token": token}
        status, text = send(f"{address}/v1/{path}", method, None, headers)
        responses[request] = {"status": status, "body": _stable(json.loads(text or "null"))}
    return responses


def _stable(value, key=""):
    if key == "options":
        return value
    if key in _VARYING and value:
        return f"<{type(value).__name__}>"
    return {k: _stable(v, k) for k, v in value.items()} if isinstance(value, dict) else value


def record():
    with tempfile.TemporaryDirectory() as directory, RealVault(Path(directory)) as vault:
        for name in SECRETS:
            vault.put(name.replace(" ", "%20"), **DATA)
            vault.write(f"old/{name}".replace(" ", "%20"), **DATA)
        paths = ("secret/+/app/*", "secret/app/*", "old/app/*")
        rules = {"path": {path: {"capabilities": ["read", "list"]} for path in paths}}
        vault.write("sys/policies/acl/app", policy=json.dumps(rules))
        token = vault.write("auth/token/create-orphan", policies=["app"], period="1h")
        responses = exchanges(vault.address, token["auth"]["client_token"])
    lines = (f"{json.dumps(request)}: {json.dumps(reply)}" for request, reply in responses.items())
    FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record()
