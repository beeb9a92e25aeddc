"""Read what `cluster init -restore` needs from a snapshot before a server exists, and upload the snapshot afterward."""

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.config.addresses import split_host_port
from nomadpy.config.keyring import keyring_settings
from nomadpy.config.model import Config
from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.local.snapshots import UPLOAD_S, SnapshotSource
from nomadpy.models.access.root_key import RootKey
from nomadpy.provisioning.progress import Progress
from nomadpy.runtime.errors import ConfigError, CorruptionError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import archive
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.trust import revocations
lazy from nomadpy.daemon.setup.transit_keys import open_keyring


def new_cluster_warning(state: Snapshot, created: str) -> str:
    """Return the warning for a restore into a new cluster. created: when the snapshot was saved."""
    known = [
        " ".join(filter(None, ("\n ", entry.kind, entry.name, entry.id)))
        for entry in revocations(state)
    ]
    contents = f"only these revocations:{''.join(known)}" if known else "no revocations."
    return (
        f"Warning: The snapshot was saved at {created} and contains {contents}\n"
        "If you revoked a node or certificate after that, revoke it again now with `nomadpy node revoke` or "
        "`nomadpy cluster revoke`. If the CA was rotated since then, every agent has to rejoin."
    )


class Backup:
    """A verified snapshot of a cluster that has its own CA.

    admin_token: the oldest management token that never expires, or None. server_hosts: the addresses of the lost servers.
    """

    def __init__(self, source: SnapshotSource, *, hosts_lost: bool = False) -> None:
        """Raises CliError if the snapshot cannot restore a cluster. hosts_lost: none of its clients will reconnect."""
        with source.open() as file:
            contents = source.check(file)
            self._data = file.read()
        self.path = path = source.location
        state = archive.state_of(contents)
        if contents.redacted:
            raise CliError(
                f"Cannot restore {path}: it was redacted, so it has no keys. Use the original snapshot."
            )
        ca = state.node_authority()
        if ca is None:
            raise CliError(
                f"Cannot restore {path} with this command: its cluster used manually issued certificates, so it has no CA.\n"
                "Start new servers with those certificates, then run `nomadpy operator snapshot restore`."
            )
        self._ca = ca
        self._root_keys = list(state.root_keys())
        self.network = cluster_network(state)
        self.hosts_lost = hosts_lost
        self.has_volumes = any(True for _ in state.host_volumes())
        self._nodes = {node.id: node.name for node in state.nodes() if node.status != "down"}
        self.created = contents.meta.created
        # `cluster restore` has already applied the later revocations.
        is_current = restore_mode.is_restoring(state)
        self.revocation_warning = "" if is_current else new_cluster_warning(state, self.created)
        self._saved_by = contents.meta.by
        self.region = self._saved_by.rpartition(".")[2] or "global"
        self.server_hosts = [split_host_port(server.address)[0] for server in contents.meta.servers]
        tokens = [t for t in state.acl_tokens() if t.type == "management" and not t.expires_ns]
        # `cluster restore` adds a token, so that its context cannot be mistaken for the original's.
        choose = max if restore_mode.is_restoring(state) else min
        self.admin_token = choose(tokens, key=lambda token: token.create_index, default=None)

    def is_of_region(self, region: str) -> bool:
        """Return whether a server of this region saved it. Both parts of a member name may contain dots."""
        return self._saved_by.endswith(f".{region}")

    def authority(self, config: Config) -> RootKey:
        """Return the decrypted CA. Raises CliError unless `config` can also decrypt the keyring."""
        try:
            keyring = open_keyring(keyring_settings(config))
            for key in self._root_keys:
                keyring.open(key)
            return keyring.open(self._ca)
        except (ConfigError, CorruptionError) as error:
            raise CliError(
                f"Cannot decrypt the keys in {self.path}: {error.message}\n"
                "Copy the old servers' keyring block and its key file, if any, to this host, then rerun the command."
            ) from error

    def upload(self, client: Client, progress: Progress) -> None:
        """Replace the state of the new server with the snapshot. Raises CliError."""
        uploader = Client(client.settings, answer_s=UPLOAD_S)
        headers = {"Content-Type": "application/octet-stream"}
        response = uploader.raw("PUT", "/v1/operator/snapshot", data=self._data, headers=headers)
        if response.status != 200:
            raise uploader.failed(response, "restoring the snapshot")
        if response.body:
            progress.warn(f"Warning: {msgspec.json.decode(response.body)['Warnings']}")

    def declare_nodes_lost(self, client: Client, progress: Progress) -> None:
        """Mark the snapshot's nodes as down. The servers reject this for a node that is connected."""
        for node_id, name in self._nodes.items():
            try:
                client.put(f"/v1/node/{node_id}/lost", None, doing=f"marking node {name} as lost")
            except CliError as error:
                progress.warn(
                    f"{error}\nIf its host is gone, run `nomadpy node lost {node_id[:8]}`."
                )
            else:
                progress.report(f"Marked node {name} as lost.")
