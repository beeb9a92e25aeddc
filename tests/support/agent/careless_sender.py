"""A deliberately broken sending worker, which copies the busy files without pausing their writers."""

from nomadpy.agent.volumes.capture import tree, worker
from nomadpy.agent.volumes.replicas import sender


def capture(snapshots, _pause):
    for snapshot in snapshots:
        listing = snapshot.tree.scan()
        pending = snapshot.pending()
        snapshot.stage()
        for entry in pending:
            with snapshot.staged_path(entry).open("ab") as file:
                file.truncate(entry.size)
            snapshot._renamed[entry.version] = tree.unique_version(entry.version)
    return listing.time_ns


if __name__ == "__main__":
    sender.capture = capture
    worker.serve(sender._main, sender.Job)
