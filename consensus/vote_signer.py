"""Selects a member's signing key by height (rule 24 of docs/internals/consensus.md).

The chain names the validators of each height and their keys. A member that is not a validator, or
lacks the named key, is an observer and signs nothing. The key is chosen only here, so a member
never signs with two keys at one height.
"""

from collections.abc import Callable

from chain.validators import ValidatorSet
from consensus.height_state import HeightState
from consensus.messages import Message, Packet, Phase, Signed, Status

Sign = Callable[[Message], bytes]
Signer = Callable[[ValidatorSet], Sign | None]
"""Returns this member's signing function for a validator set, or None if it lacks the key."""


class VoteSigner:
    def __init__(self, me: str, signer: Signer, first_sequence: int) -> None:
        self.me = me
        self._signer = signer
        self._sequence = first_sequence
        self._sign: Sign | None = None

    def begin_height(self, validators: ValidatorSet) -> None:
        """Selects the key with which this member signs at a new height, or none if the member is
        not among that height's `validators`."""
        # Always overwrite: a member that was removed or lost its key must stop signing.
        self._sign = self._signer(validators) if self.me in validators else None

    @property
    def can_sign(self) -> bool:
        """Whether this member is a validator at the current height and has its consensus key."""
        return self._sign is not None

    def signature(self, message: Message) -> bytes:
        """Returns the signature over `message`, which must be for the current height."""
        assert self._sign is not None, "an observer must not sign"
        return self._sign(message)

    def sign(self, message: Message) -> Signed:
        return Signed(self.me, message, self.signature(message))

    def status(
        self, state: HeightState, phase: Phase, connected: tuple[str, ...], *, clock_is_wrong: bool
    ) -> Packet:
        """Returns this member's next signed heartbeat, with a new sequence number."""
        self._sequence += 1
        heard = tuple(name for name in connected if name in state.tip.validators)
        tip, needs_block = state.tip.certificate, state.needs_block
        status = Status(
            state.height, state.view, phase, tip, heard, self._sequence, needs_block, clock_is_wrong
        )
        return Packet(self.sign(status), None)
