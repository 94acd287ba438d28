"""Category keys, which encrypt the per-record data keys.

There is one key for each owner, category, author organization and epoch, and it decrypts only what
that author wrote in that category and epoch. The key is sealed to each reader, and all of these
seals form one attachment whose hash is on the chain.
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
    """Identifies a category key. `owner` and `author` are principal or organization IDs."""

    owner: PrincipalId
    category: CategoryId
    author: PrincipalId
    epoch: Unsigned

    @property
    def parts(self) -> tuple[bytes, bytes, bytes, int]:
        """The fields in the order in which state keys have them."""
        return self.owner, self.category, self.author, self.epoch


class CategoryKey(Redacted, frozen=True):
    """A secret category key and its name."""

    name: CategoryName
    secret: Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]


class Recipient(Record, frozen=True):
    """A principal or organization to seal a key to. A patient with no `key` yet is skipped."""

    id: PrincipalId
    key: EncryptionKey | None


class SealedKey(Record, frozen=True):
    """A secret key sealed to one recipient."""

    recipient: PrincipalId
    suite: Unsigned
    sealed: Annotated[bytes, Meta(min_length=1, max_length=SEALED_BYTES_MAX)]


class Seals(Record, frozen=True):
    """An attachment with one sealed key per recipient, sorted by recipient ID."""

    seals: Annotated[tuple[SealedKey, ...], Meta(min_length=1, max_length=RECIPIENTS_MAX)]


class _SealContext(Record, frozen=True):
    """The HPKE context, which ties a sealed key to one chain, category and recipient."""

    purpose: str
    chain_id: ChainId
    name: CategoryName
    recipient: PrincipalId


class SealedAttachment(NamedTuple):
    """An attachment with sealed keys. `left_out` lists recipients whose public key is unusable."""

    raw: bytes
    left_out: tuple[bytes, ...]


SEALS: Final = Codec[Seals](Seals, name="seals", bytes_max=SEALS_BYTES_MAX)
_CONTEXT: Final = Codec[_SealContext](_SealContext, name="seal_context", bytes_max=512)


def new_category_key(name: CategoryName, random: Random) -> CategoryKey:
    return CategoryKey(name, random(KEY_BYTES))


def seal_to_each(
    secret: bytes, recipients: Sequence[Recipient], info: Callable[[bytes], bytes]
) -> tuple[tuple[SealedKey, ...], tuple[bytes, ...]]:
    """Seals `secret` to each recipient. Returns the sealed keys, and the IDs of the recipients
    whose key is unusable. Those are skipped, so that one bad key cannot block everyone else.

    `info` returns the HPKE context for a recipient ID. Raises `InvalidMessage` if no key is usable.
    """
    seals: list[SealedKey] = []
    left_out: list[bytes] = []
    error: InvalidMessage | None = None
    for recipient in recipients:
        if recipient.key is None:
            continue
        try:
            sealed = seal(secret, recipient.key, info(recipient.id))
        except InvalidMessage as unusable:
            left_out.append(recipient.id)
            error = unusable
        else:
            seals.append(SealedKey(recipient.id, recipient.key.suite, sealed))
    if not seals:
        raise error or InvalidMessage("seals.count", "recipients", "no recipient has a key")
    return tuple(seals), tuple(left_out)


def seal_category_key(
    key: CategoryKey, chain_id: str, recipients: Sequence[Recipient]
) -> SealedAttachment:
    """Seals the category `key` to each of `recipients`, and returns the results as one attachment.

    Raises `InvalidMessage` if a recipient is repeated or none has a usable key.
    """
    ordered = sorted(recipients, key=lambda recipient: recipient.id)
    if not 1 <= len(ordered) <= RECIPIENTS_MAX:
        raise InvalidMessage("seals.count", "recipients", f"expected 1 to {RECIPIENTS_MAX} readers")
    if len({recipient.id for recipient in ordered}) != len(ordered):
        raise InvalidMessage("seals.repeated_recipient", "recipients", "duplicate recipient")
    seals, left_out = seal_to_each(
        key.secret, ordered, lambda recipient: _context(chain_id, key.name, recipient)
    )
    return SealedAttachment(SEALS.encode(Seals(seals)), left_out)


def open_category_key(
    seals: bytes, name: CategoryName, chain_id: str, keyring: Sequence[tuple[bytes, PrivateKey]]
) -> CategoryKey:
    """Decrypts the category key `name` from the attachment `seals`.

    `keyring` lists (recipient ID, private key) pairs. Raises `NotARecipient` if the key is sealed
    to none of them, `Tampered` if decryption fails, or `InvalidMessage` if `seals` is malformed.
    """
    ours = matching_seals(check_seals(SEALS.decode(seals)).seals, keyring)
    if not ours:
        raise NotARecipient(
            "key.not_sealed_to_us",
            "the category key is not sealed to this wallet",
            "request access from the organization that wrote the record",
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
        "the sealed key was modified, is not the requested category key, or was sealed to a key "
        "that this wallet lacks",
        "download the sealed key again from another node",
    )


def check_seals(seals: Seals) -> Seals:
    """Validates and returns `seals`, a list of sealed keys. Raises `InvalidMessage` if recipients
    are repeated or out of order."""
    ids = [seal.recipient for seal in seals.seals]
    if ids != sorted(set(ids)):
        raise InvalidMessage("seals.order", "seals.seals", "recipients must be unique and sorted")
    return seals


def matching_seals(
    seals: Sequence[SealedKey], keyring: Sequence[tuple[bytes, PrivateKey]]
) -> list[tuple[SealedKey, PrivateKey]]:
    """Pairs each sealed key in `seals` with each private key in `keyring` that may be able to
    decrypt it, because the two have the same recipient ID and cipher suite."""
    return [
        (sealed, key)
        for recipient, key in keyring
        for sealed in seals
        if (sealed.recipient, sealed.suite) == (recipient, key.suite)
    ]


def _context(chain_id: str, name: CategoryName, recipient: bytes) -> bytes:
    return _CONTEXT.encode(_SealContext("medlock category key", chain_id, name, recipient))
