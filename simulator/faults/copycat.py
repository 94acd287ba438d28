"""An adversary that tries to take the IDs and attachments of other members' transactions."""

from msgspec.structs import replace

from ledger.ids import organization_owner
from ledger.prepare import prepare
from ledger.schema.consortium import ProposalOpen
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.record import CategoryOpen
from node.blocks.mempool import Entry
from simulator.adversary import Adversary


class Copycat(Adversary):
    """An adversary that, as the primary, proposes its own copies of other members' transactions in
    place of the originals."""

    runs_during_healing = True

    def begin(self) -> None:
        process = self.machine.process
        assert process is not None, "the node has just started"
        pool = process.node.parts.mempool
        select = pool.candidates
        pool.candidates = lambda **limits: [*map(self._copy, select(**limits))]  # type: ignore[method-assign]

    def _copy(self, entry: Entry) -> Entry:
        original, consortium = entry.prepared, self.simulation.consortium
        action = original.actions[0]
        chooses = isinstance(action, CategoryOpen | PrincipalEnroll | ProposalOpen)
        if entry.member == self.me or len(original.actions) > 1 or not chooses:
            return entry
        if isinstance(action, CategoryOpen):
            action = replace(action, owner=organization_owner(self.me))
        raw, key = consortium.copy(self.me, original.transaction, action)
        copy = prepare(raw, original.parameters)
        return Entry(copy, key, self.me, entry.received_s, entry.inline)
