"""A bounded buffer of votes for later heights (rule 27 of docs/internals/consensus.md).

If a vote arrives with a block, only the vote is kept, because the block can be a thousand times
larger and can be fetched later. Only the block in the next primary's early proposal is kept too.

That exception is needed because the primary decides first and proposes again at once. Under load,
the other nodes would otherwise drop the next block and fetch it again at every height.
"""

from typing import Final

from chain.certificate import Commit
from chain.validators import ValidatorSet
from consensus.messages import Message, Packet, Prepare, PrePrepare, Status, ViewChange

HEIGHTS_AHEAD_MAX: Final = 10


class FutureVotes:
    """Buffers votes for later heights, keeping the highest view per height, validator and kind."""

    def __init__(self) -> None:
        self._packets: dict[int, dict[tuple[str, type[Message]], Packet]] = {}

    def add(self, packet: Packet, height: int, *, keep_block: bool) -> None:
        """Buffers `packet` if it is for one of the next few heights after `height`. Its block is
        dropped unless `keep_block` is true."""
        message = packet.signed.message
        assert not isinstance(message, Status), "a Status message must not be buffered"
        if not height < message.height <= height + HEIGHTS_AHEAD_MAX:
            return
        slots = self._packets.setdefault(message.height, {})
        key = (packet.signed.sender, type(message))
        held = slots.get(key)
        if held is None or held.signed.message.view < message.view:
            slots[key] = packet if keep_block else Packet(packet.signed, None)

    def reach(self, height: int, before: ValidatorSet, after: ValidatorSet) -> tuple[Packet, ...]:
        """Removes and returns the votes that arrived early for `height`, in order, dropping older
        ones.

        `before` and `after` are the old and new validator sets. If they differ, only packets whose
        signer has the same key in both are kept; peers retransmit the rest.
        """
        if before != after:
            self._packets = {
                at: {key: held for key, held in slots.items() if _still_counts(held, before, after)}
                for at, slots in self._packets.items()
            }
        slots = self._packets.pop(height, {})
        self._packets = {at: held for at, held in self._packets.items() if at > height}
        return tuple(slots.values())

    def __len__(self) -> int:
        return sum(len(slots) for slots in self._packets.values())


def _still_counts(packet: Packet, before: ValidatorSet, after: ValidatorSet) -> bool:
    """Returns whether a buffered vote for the validator set `before` is still valid for `after`."""
    signed = packet.signed
    match signed.message:
        case PrePrepare() | Prepare() | Commit() | ViewChange(prepared=None):
            return after.key(signed.sender) == before.key(signed.sender)
        case _:
            return False
