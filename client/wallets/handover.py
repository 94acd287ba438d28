"""Seals the private encryption keys of a departing member to its successor."""

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.keys import EncryptionKey
from chain.types import ChainId, MemberId
from client.crypto.sealing import PrivateKey, check_private_key, open_sealed, seal
from client.errors import Tampered
from client.redacted import Redacted
from client.wallets.wallet import PRIVATE_KEYS_MAX


class _Keys(Redacted, frozen=True):
    keys: Annotated[tuple[PrivateKey, ...], Meta(max_length=PRIVATE_KEYS_MAX)]


class _Context(Record, frozen=True):
    """The HPKE context, which ties handed-over keys to one chain and departing member."""

    purpose: str
    chain_id: ChainId
    member: MemberId


_KEYS: Final = Codec[_Keys](_Keys, name="handover", bytes_max=8_192)
_CONTEXT: Final = Codec[_Context](_Context, name="handover_context", bytes_max=512)


def seal_handover(
    keys: Sequence[PrivateKey], chain_id: str, member: str, successor: EncryptionKey
) -> bytes:
    """Returns an attachment with the private `keys` of `member`, sealed to its `successor`."""
    return seal(_KEYS.encode(_Keys(tuple(keys))), successor, _context(chain_id, member))


def open_handover(
    attachment: bytes, chain_id: str, member: str, successors: Sequence[PrivateKey]
) -> tuple[PrivateKey, ...]:
    """Decrypts the private keys that the departing `member` handed over in `attachment`.

    `successors` are the current and former private keys of its successor. Raises `Tampered` if none
    of them works, or `InvalidMessage` if the contents are malformed.
    """
    for key in successors:
        try:
            opened = open_sealed(attachment, key, _context(chain_id, member))
        except Tampered:
            continue
        keys = _KEYS.decode(opened).keys
        for index, private_key in enumerate(keys):
            check_private_key(private_key, f"keys[{index}]")
        return keys
    raise Tampered(
        "sealing.does_not_open",
        f"the key handover from {member} was modified or is not sealed to its successor",
        f"ask {member} to repeat the handover",
    )


def _context(chain_id: str, member: str) -> bytes:
    return _CONTEXT.encode(_Context("medlock handover", chain_id, member))
