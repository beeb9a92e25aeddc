"""Keep a server whose disk went back in time from voting as if it still had its log (M9 in core.py).

A server that was restored from a disk snapshot has forgotten votes and entries that it acknowledged. Only its peers can
tell: each remembers how far the others had come, and returns that in the handshake, which precedes any vote.
"""

from collections.abc import Sequence

from nomadpy.raft.messages import Durable, Standing


class RollbackGuard:
    """Decides in which elections this server may take part."""

    def __init__(self) -> None:
        self.is_recovering = False
        self.standings: dict[str, Standing] = {}
        """By server ID, for the peers that are connected."""
        self._forgotten_term = 0

    def detect(self, standing: Standing, term: int, last_index: int) -> bool:
        """Start recovering if a peer remembers more than this server has. Return whether that is news."""
        remembered = standing.remembered
        if self.is_recovering or (term >= remembered.term and last_index >= remembered.index):
            return False
        self.is_recovering = True
        return True

    def caught_up(self, term: int) -> None:
        """End the recovery, because the log has everything that the leader of `term` has committed."""
        self.is_recovering = False
        self._forgotten_term = term

    def allows(self, term: int, last_term: int, last_index: int, voter_ids: Sequence[str]) -> bool:
        """Whether this server may vote for a candidate, which can be itself. voter_ids: the other voters.

        Any of them may have the only remaining copy of a committed entry, or have received a forgotten vote. A recovering
        server therefore needs to hear from all of them. Not voting at all would leave two servers without a leader forever.
        """
        if not self.is_recovering:
            return term > self._forgotten_term
        return all(
            standing is not None
            and term > standing.term
            and (last_term, last_index) >= (standing.last_term, standing.last_index)
            for standing in map(self.standings.get, voter_ids)
        )


def furthest(first: Durable, second: Durable) -> Durable:
    """Combine two reports of one server, so that a report from after a rollback erases nothing."""
    return Durable(max(first.term, second.term), max(first.index, second.index))
