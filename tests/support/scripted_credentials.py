"""A scripted cluster's tokens, keys and backups. Whenever backups are on, a scheduled snapshot follows every change."""

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Response
from nomadpy.backups import recovery_file
from nomadpy.backups.encryption import new_key
from nomadpy.backups.keys import first_keys
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.scripted_hosts import ScriptedHosts

LOST_KEYS = first_keys(SystemEntropy())


class ScriptedCredentials(ScriptedHosts):
    """lost: every secret that the lost laptop has. snapshots: each one's state key, and the secrets in it."""

    def __init__(self, monkeypatch, directory):
        super().__init__(monkeypatch, directory / "config", "both")
        directory.mkdir(exist_ok=True)
        self.home = directory
        monkeypatch.setenv("HOME", str(directory))
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "new")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "new-secret")
        monkeypatch.delenv("AWS_SESSION_TOKEN", raising=False)
        storage = Storage(
            url="s3://bucket/a", access_key_id="lost", secret_access_key="lost-secret"
        )
        self.recovery = RecoveryFile(cluster_id="c", storage=storage, keys=LOST_KEYS)
        self.join_tokens = [{"ID": "j1", "NodePool": "workers"}, {"ID": "j2"}]
        self.acl_tokens = [self._token(name, name) for name in ("token", "thief", "ci")]
        self.ca, self.ca_phase, self.root_keys, self.site_key = "ca", "", [0], "site"
        self.is_enabled, self.is_lost_key_revoked = True, False
        self.snapshot_keys = [new_key()]
        self.snapshots, self.lost = [], self.secrets()

    def secrets(self):
        return {
            *(row["SecretID"] for row in self.acl_tokens),
            *(f"root-{index}" for index in self.root_keys),
            self.ca,
            self.site_key,
            self.snapshot_keys[0],
            self.recovery.storage.secret_access_key,
            self.recovery.keys.state_key,
        }

    def exposed(self):
        """Return the current secrets that the laptop has, or that its recovery file leads to."""
        opened = [held for key, held in self.snapshots if key == LOST_KEYS.state_key]
        return self.secrets() & self.lost.union(*opened)

    def files(self):
        return [recovery_file.read(path) for path in self.home.glob("*.json")]

    def _step(self, text):
        if self.is_enabled:
            self.snapshots.append((self.recovery.keys.state_key, self.secrets()))
        for file in self.files():
            is_mixed = file.keys == LOST_KEYS and file.storage.access_key_id == "new"
            assert not is_mixed, "a recovery file has the lost keys and the new access key"
        super()._step(text)

    def _token(self, secret, name):
        ids = {"AccessorID": f"id-{secret}", "SecretID": secret}
        return ids | {"Name": name, "Type": "management", "Global": True}

    def _request(self, client, method, path, **request):
        self._method = method
        matches = [row for row in self.acl_tokens if row["SecretID"] == client.settings.token]
        if not matches:
            return Response(403, {}, b"ACL token not found")
        self._caller = matches[0]
        return super()._request(client, method, path, **request)

    def _documents(self, agent, query):
        if self.ca_phase:
            self.ca, self.ca_phase = self.ca_phase, ""
        policy = {
            "URL": "s3://bucket/a",
            "Enabled": self.is_enabled,
            "KeysID": self.recovery.keys.id,
        }
        certificate = {
            "Namespace": "default",
            "Name": "a.example",
            "Source": "acme",
            "Status": "ok",
        }
        return super()._documents(agent, query) | {
            "/v1/acl/token/self": self._caller,
            "/v1/backup": {"ClusterID": "c", "Policy": policy},
            "/v1/backup/recovery-file": self.recovery,
            "/v1/cluster/ca-rotation": {"Phase": "", "LeftBehind": []},
            "/v1/cluster/join-tokens": self.join_tokens,
            "/v1/ingress/certificates": [certificate],
            "/v1/operator/keyring/keys": [
                {"KeyID": str(n), "CreateIndex": n} for n in self.root_keys
            ],
        }

    def _write(self, path, query, body):
        number = next(self._numbers)
        match path.split("/")[2:]:
            case ["acl", "token"]:
                self.acl_tokens.append(self._token(f"secret-{number}", body["Name"]))
                return self.acl_tokens[-1]
            case ["acl", "token", accessor]:
                self.acl_tokens = [row for row in self.acl_tokens if row["AccessorID"] != accessor]
            case ["cluster", "join-token", token_id]:
                self.join_tokens = [row for row in self.join_tokens if row["ID"] != token_id]
            case ["cluster", "ca-rotation"]:
                self.join_tokens = []
                self.ca_phase = self.ca_phase or f"ca-{number}"
                return {"Phase": "trust", "Waiting": []}
            case ["operator", "keyring", "rotate"]:
                self.root_keys.append(number)
                return {"Key": {"CreateIndex": number}}
            case ["operator", "keyring", "key", key_id]:
                self.root_keys.remove(int(key_id))
            case ["operator", "snapshot", "keys"]:
                return super()._write(path, query, body)
            case ["ingress", "certificate", _, "renew"]:
                self.site_key = f"site-{number}"
            case ["backup"]:
                return self._configure(body)
            case ["backup", "keys"]:
                return self._replace_keys(msgspec.convert(body, EncryptionKeys))
            case ["backup", "run" | "test"]:
                assert self.is_enabled
            case _:
                raise AssertionError(path)
        return {}

    def _configure(self, body):
        if self._method == "DELETE":
            self.is_enabled = False
            return {}
        if body.get("Storage"):
            self.recovery = replace(
                self.recovery, storage=msgspec.convert(body["Storage"], Storage)
            )
        self.is_enabled |= not body.get("KeepsPaused")
        return {"Hosts": [], "Warnings": []}

    def _replace_keys(self, keys):
        if self.is_lost_key_revoked and self.recovery.storage.access_key_id == "lost":
            return Response(500, {}, b"access denied")
        assert keys.includes(self.recovery.keys)
        assert any(file.keys == keys for file in self.files()), "no file has the new keys"
        assert self.exposed() <= {"site", "lost-secret", LOST_KEYS.state_key}, (
            "the thief can read the new keys"
        )
        self.recovery = replace(self.recovery, keys=keys, version=2)
        return {}
