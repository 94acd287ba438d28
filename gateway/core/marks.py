"""Keeps short values on the chain, encrypted, so that they outlive the gateway's database."""

import hmac
from typing import Final

from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from ledger.schema.consortium import MARK_BYTES, GatewayMark

VALUE_BYTES: Final = MARK_BYTES // 2
_SALT_BYTES: Final = 8


class ChainMarks:
    """Writes and reads the `gateway.mark` actions of one purpose, which has its own `key`. Without
    the key, all marks look random."""

    def __init__(self, chain: Chain, key: bytes) -> None:
        self._chain, self._key = chain, key

    def of(self, value: bytes) -> GatewayMark:
        """Returns an action that records `value`, which has `VALUE_BYTES` bytes. Each has a new
        salt, because equal marks could link an erased pseudonym to a new one."""
        salt = self._chain.random(_SALT_BYTES)
        return GatewayMark(salt + self._masked(salt, value.ljust(MARK_BYTES - _SALT_BYTES, b"\0")))

    def values_in(self, block: FollowedBlock) -> list[bytes]:
        """Returns the values that this gateway recorded in `block` for this purpose."""
        # Another member could copy the mark of a transaction that is pending or has failed.
        padded = (
            self._masked(followed.action.mark[:_SALT_BYTES], followed.action.mark[_SALT_BYTES:])
            for followed in block.actions
            if isinstance(followed.action, GatewayMark)
            and followed.sender == self._chain.wallet.principal
        )
        return [mark[:VALUE_BYTES] for mark in padded if not any(mark[VALUE_BYTES:])]

    def _masked(self, salt: bytes, value: bytes) -> bytes:
        mask = hmac.digest(self._key, salt, "sha256")[: len(value)]
        return bytes(byte ^ other for byte, other in zip(value, mask, strict=True))
