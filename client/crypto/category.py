"""Category keys: K(owner, category, author organization, epoch), which encrypts the keys of
contents.

K is sealed to each of its readers; all these seals are one attachment, whose hash is on the chain.
Whoever has K can read what this author wrote in this category and epoch, and nothing else.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.keys import EncryptionKey
from chain.types import CategoryId, ChainId, PrincipalId, Unsigned
from client.crypto.sealing import SEALED_BYTES_MAX, PrivateKey, Random, open_sealed, seal
from client.errors import NotARecipient, Tampered
from client.redacted import Redacted

KEY_BYTES: Final = 32
RECIPIENTS_MAX: Final = 1_024
SEALS_BYTES_MAX: Final = 4 << 20


class CategoryName(Record, frozen=True):
    """Identifies a key. `owner` and `author` are a principal's id or
    `ledger.ids.organization_owner`."""

    owner: PrincipalId
    category: CategoryId
    author: PrincipalId
    epoch: Unsigned


class CategoryKey(Redacted, frozen=True):
    """K itself, with its name."""

    name: CategoryName
    secret: Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]


class Recipient(Record, frozen=True):
    """Somebody to whom a key is sealed: a principal, or an organization under its
    `organization_owner`. A patient who has no `key` yet gets no seal."""

    id: PrincipalId
    key: EncryptionKey | None


class SealedKey(Record, frozen=True):
    """K, sealed to one recipient."""

    recipient: PrincipalId
    suite: Unsigned
    sealed: Annotated[bytes, Meta(min_length=1, max_length=SEALED_BYTES_MAX)]


class Seals(Record, frozen=True):
    """The attachment: one seal for each recipient, in the order of their ids."""

    seals: Annotated[tuple[SealedKey, ...], Meta(min_length=1, max_length=RECIPIENTS_MAX)]


class _SealContext(Record, frozen=True):
    """HPKE's `info`: a seal is only valid for this key and recipient."""

    purpose: str
    chain_id: ChainId
    name: CategoryName
    recipient: PrincipalId


class SealedAttachment(NamedTuple):
    """`raw` is an attachment with seals. `left_out` are the ids of recipients who have none,
    because nobody can seal to their encryption key."""

    raw: bytes
    left_out: tuple[bytes, ...]


SEALS: Final = Codec[Seals](Seals, name="seals", bytes_max=SEALS_BYTES_MAX)
_CONTEXT: Final = Codec[_SealContext](_SealContext, name="seal_context", bytes_max=512)


def new_category_key(name: CategoryName, random: Random) -> CategoryKey:
    """A fresh K under `name`."""
    return CategoryKey(name, random(KEY_BYTES))


def seal_to_each(
    secret: bytes, recipients: Sequence[Recipient], info: Callable[[bytes], bytes]
) -> tuple[tuple[SealedKey, ...], tuple[bytes, ...]]:
    """A seal of `secret` for each recipient with a usable key, and the ids of those with an
    unusable one. `info` returns HPKE's `info` for the id of a recipient.

    One unusable key must not keep a secret from everyone else. Raises `InvalidMessage` if nobody
    has a usable one.
    """
    seals: list[SealedKey] = []
    left_out: list[bytes] = []
    refusal: InvalidMessage | None = None
    for each in recipients:
        if each.key is None:
            continue
        try:
            sealed = seal(secret, each.key, info(each.id))
        except InvalidMessage as unusable:
            left_out.append(each.id)
            refusal = unusable
        else:
            seals.append(SealedKey(each.id, each.key.suite, sealed))
    if not seals:
        raise refusal or InvalidMessage("seals.count", "recipients", "nobody has a key")
    return tuple(seals), tuple(left_out)


def seal_category_key(
    key: CategoryKey, chain_id: str, recipients: Sequence[Recipient]
) -> SealedAttachment:
    """The attachment that seals `key` to `recipients`, each once.

    Raises `InvalidMessage` for repeated recipients, and if nobody has a usable key.
    """
    ordered = sorted(recipients, key=lambda each: each.id)
    if not 1 <= len(ordered) <= RECIPIENTS_MAX:
        raise InvalidMessage("seals.count", "recipients", f"between 1 and {RECIPIENTS_MAX}")
    if len({each.id for each in ordered}) != len(ordered):
        raise InvalidMessage("seals.repeated_recipient", "recipients", "each once")
    seals, left_out = seal_to_each(
        key.secret, ordered, lambda recipient: _context(chain_id, key.name, recipient)
    )
    return SealedAttachment(SEALS.encode(Seals(seals)), left_out)


def open_category_key(
    seals: bytes, name: CategoryName, chain_id: str, keyring: Sequence[tuple[bytes, PrivateKey]]
) -> CategoryKey:
    """K from the attachment `seals`, opened with the first matching key of `keyring` (recipient id,
    key).

    Raises `NotARecipient` if it is sealed to others, `Tampered` if our seal does not open,
    `InvalidMessage` if it is not such an attachment.
    """
    ours = _find(check_seals(SEALS.decode(seals)), keyring)
    if not ours:
        raise NotARecipient(
            "key.not_sealed_to_us",
            "the category key is sealed to others",
            "ask the author organization for access",
        )
    for sealed, key in ours:
        try:
            secret = open_sealed(sealed.sealed, key, _context(chain_id, name, sealed.recipient))
        except Tampered:
            continue
        if len(secret) == KEY_BYTES:
            return CategoryKey(name, secret)
    raise Tampered(
        "sealing.does_not_open",
        "the sealed key was changed, moved, or sealed to a key that is no longer ours",
        "fetch it again from another node",
    )


def check_seals(seals: Seals) -> Seals:
    """`seals`; raises `InvalidMessage` if recipients are repeated or out of order."""
    ids = [each.recipient for each in seals.seals]
    if ids != sorted(set(ids)):
        raise InvalidMessage("seals.order", "seals.seals", "distinct recipients, in order")
    return seals


def _find(
    seals: Seals, keyring: Sequence[tuple[bytes, PrivateKey]]
) -> list[tuple[SealedKey, PrivateKey]]:
    return [
        (sealed, key)
        for recipient, key in keyring
        for sealed in seals.seals
        if (sealed.recipient, sealed.suite) == (recipient, key.suite)
    ]


def _context(chain_id: str, name: CategoryName, recipient: bytes) -> bytes:
    return _CONTEXT.encode(_SealContext("medlock category key", chain_id, name, recipient))
