"""The node's copy of the subnet table, kept on disk so that the network is restored after a reboot without servers."""

from pathlib import Path

import msgspec

from nomadpy.models.calls import NetworkChanges
from nomadpy.models.network.overlay import ClusterNetwork, NodeSubnet
from nomadpy.runtime.files.atomic_file import replace_file, sync_path

Change = tuple[NodeSubnet | None, NodeSubnet | None]
"""A subnet before and after an update; None if it was not, or is no longer, routed."""

JOURNAL = "subnets.jsonl"
_MIN_JOURNAL_LINES = 64


class PeerTable:
    """Active subnets. Applying an update takes time in proportion to the update, not to the table."""

    def __init__(self) -> None:
        self.config = ClusterNetwork()
        self.subnets: dict[str, NodeSubnet] = {}
        self.index = 0
        self._by_node: dict[str, NodeSubnet] = {}

    def of_node(self, node_id: str) -> NodeSubnet | None:
        """Return a node's subnet."""
        return self._by_node.get(node_id)

    def apply(self, update: NetworkChanges) -> list[Change]:
        """Apply an update from the servers and return what it changed."""
        self.config, self.index = update.config, update.index
        rows: dict[str, NodeSubnet | None] = dict.fromkeys(self.subnets if update.complete else ())
        rows |= {row.subnet: row if row.state == "active" else None for row in update.subnets}
        changes = [(self.subnets.get(subnet), row) for subnet, row in rows.items()]
        changes = [(old, new) for old, new in changes if old != new]
        for old, _ in changes:
            if old is not None:
                del self.subnets[old.subnet]
                self._by_node.pop(old.node_id, None)
        for _, new in changes:
            if new is not None:
                self.subnets[new.subnet] = self._by_node[new.node_id] = new
        return changes

    def whole(self) -> NetworkChanges:
        """Return the update that recreates this table."""
        return NetworkChanges(
            index=self.index, config=self.config, subnets=list(self.subnets.values()), complete=True
        )


class Journal:
    """One update per line, compacted when it has more lines than the table has rows. All methods block."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lines: int | None = None

    def load(self) -> PeerTable:
        """Replay the file, up to a line that a crash left incomplete."""
        table = PeerTable()
        try:
            for line in self._path.read_bytes().splitlines():
                table.apply(msgspec.json.decode(line, type=NetworkChanges))
        except FileNotFoundError, msgspec.DecodeError:
            pass
        return table

    def record(self, update: NetworkChanges, table: PeerTable) -> None:
        """Store an update that `table` already has. Raises OSError."""
        # After a restart or a failed write, the file may end in an incomplete line.
        lines, self._lines = self._lines, None
        if lines is None or update.complete or lines > max(len(table.subnets), _MIN_JOURNAL_LINES):
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self._path, msgspec.json.encode(table.whole()) + b"\n", 0o600)
            self._lines = 1
        else:
            with self._path.open("ab") as file:
                file.write(msgspec.json.encode(update) + b"\n")
            # After a reboot, allocations start with this table before the servers can correct it.
            sync_path(self._path)
            self._lines = lines + 1
