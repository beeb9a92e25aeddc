"""Release.Evidence, and the replay of a saved verdict: `python -m nomadpy.server.applications.releases.evidence FILE...`."""

import sys
from pathlib import Path

import msgspec

from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.stacks.release import ReleaseEvidence
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.printable import one_line
from nomadpy.server.applications.releases.judging.verdicts import judge
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.snapshot import Snapshot


class EvidenceReads:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        services.router.register(methods.EVIDENCE, self.get)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """Return what one release was judged by."""

        def read(state: Snapshot) -> Found:
            index, row = state.table_index(RELEASES.name), state.rows(RELEASES).get(request.id)
            if row is None or row.release.namespace != request.options.namespace:
                return Found(index=index, missing="release not found")
            shown = SecretsView(context.principal.rights).show(row.release)
            return Found(index=index, value=msgspec.structs.replace(row.evidence, release=shown))

        return await self._queries.answer(request.options, [("table", RELEASES.name)], read)


def replay(document: bytes) -> str:
    """Judge a saved response again, and return a line with the recorded verdict and the replayed one."""
    evidence = msgspec.json.decode(document, type=ReleaseEvidence)
    release, judgment = evidence.release, judge(evidence)
    reason = judgment.failure.reason if judgment.failure else judgment.doubt
    return one_line(
        f"Release {release.number} of {release.stack}: recorded {release.verdict or 'no verdict'}; "
        f"its {len(evidence.observations)} observations give {judgment.verdict or 'no verdict'}"
        + (f": {reason}" if reason else "")
    )


if __name__ == "__main__":
    for name in sys.argv[1:]:
        sys.stdout.write(replay(Path(name).read_bytes()) + "\n")
