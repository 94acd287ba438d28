"""Encrypted free-text notes about a patient, such as the reason for an emergency access.

Only the attachment's hash is on the chain. A note is written once for a few readers, so it has no
category: a new key encrypts the padded text and is sealed to each reader.
"""

from collections.abc import Sequence
from typing import Annotated, Final, Literal

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.types import ChainId, PrincipalId
from client.crypto.category import (
    Recipient,
    SealedAttachment,
    SealedKey,
    Seals,
    check_seals,
    matching_seals,
    seal_to_each,
)
from client.crypto.content import padded_size
from client.crypto.sealing import PrivateKey, Random, open_sealed
from client.errors import NotARecipient, Tampered

NOTE_BYTES_MAX: Final = 16_000
"""The longest note. With its length prefix, it is padded to 16 KiB and so always fits inline."""
RECIPIENTS_MAX: Final = 32

_KEY_BYTES: Final = 32
_NONCE_BYTES: Final = 12
_LENGTH_BYTES: Final = 4
_ATTACHMENT_BYTES_MAX: Final = 256 << 10


class _NoteContext(Record, frozen=True):
    """The associated data that binds a note to one chain and patient."""

    purpose: str
    chain_id: ChainId
    patient: PrincipalId


class _SealContext(Record, frozen=True):
    """The data bound into the encryption of a note's key, which ties it to one recipient."""

    context: _NoteContext
    recipient: PrincipalId


class Note(Record, frozen=True):
    """An encrypted note as it is stored. `text` is a nonce followed by AES-256-GCM ciphertext. The
    plaintext consists of the message's length, the message and zero padding."""

    suite: Literal[1]
    seals: Annotated[tuple[SealedKey, ...], Meta(min_length=1, max_length=RECIPIENTS_MAX)]
    text: Annotated[bytes, Meta(min_length=_NONCE_BYTES, max_length=_ATTACHMENT_BYTES_MAX)]


NOTE: Final = Codec[Note](Note, name="note", bytes_max=_ATTACHMENT_BYTES_MAX)
_NOTE_CONTEXT: Final = Codec[_NoteContext](_NoteContext, name="note_place", bytes_max=512)
_SEAL_CONTEXT: Final = Codec[_SealContext](_SealContext, name="seal_place", bytes_max=512)


def seal_note(
    message: str, chain_id: str, patient: bytes, recipients: Sequence[Recipient], random: Random
) -> SealedAttachment:
    """Encrypts the text `message` about `patient` for `recipients` and returns the attachment.

    `random` supplies the bytes of the note's key. Raises `InvalidMessage` if the text is empty or
    too long, a recipient is repeated, or no recipient has a usable public key.
    """
    raw = message.encode()
    if not 1 <= len(raw) <= NOTE_BYTES_MAX:
        raise InvalidMessage("note.size", "note", f"a note must have 1 to {NOTE_BYTES_MAX} bytes")
    ordered = sorted(recipients, key=lambda recipient: recipient.id)
    if not 1 <= len(ordered) <= RECIPIENTS_MAX:
        raise InvalidMessage(
            "note.recipients", "recipients", f"expected 1 to {RECIPIENTS_MAX} readers"
        )
    context, secret = _NoteContext("medlock note", chain_id, patient), random(_KEY_BYTES)
    seals, left_out = seal_to_each(secret, ordered, lambda recipient: _info(context, recipient))
    check_seals(Seals(seals))
    nonce = random(_NONCE_BYTES)
    plain = len(raw).to_bytes(_LENGTH_BYTES, "big") + raw
    plain = plain.ljust(padded_size(len(plain)), b"\0")
    text = nonce + AESGCM(secret).encrypt(nonce, plain, _NOTE_CONTEXT.encode(context))
    return SealedAttachment(NOTE.encode(Note(1, seals, text)), left_out)


def open_note(
    attachment: bytes, chain_id: str, patient: bytes, keyring: Sequence[tuple[bytes, PrivateKey]]
) -> str:
    """Decrypts a note about `patient` using `keyring`, a list of (recipient ID, private key).

    Raises `NotARecipient` if the note is sealed to none of them, `Tampered` if decryption fails, or
    `InvalidMessage` if the attachment is not a note.
    """
    note = NOTE.decode(attachment)
    context = _NoteContext("medlock note", chain_id, patient)
    ours = matching_seals(note.seals, keyring)
    if not ours:
        raise NotARecipient(
            "note.not_sealed_to_us",
            "the note is not sealed to this wallet",
            "ask the note's author for its content",
        )
    for sealed, key in ours:
        try:
            secret = open_sealed(sealed.sealed, key, _info(context, sealed.recipient))
            nonce, cipher = note.text[:_NONCE_BYTES], note.text[_NONCE_BYTES:]
            plain = AESGCM(secret).decrypt(nonce, cipher, _NOTE_CONTEXT.encode(context))
            return _unpad(plain)
        except Tampered, InvalidTag, ValueError:
            continue
    raise Tampered(
        "note.does_not_open",
        "the note was modified, is about another patient or network, or was sealed to a key that "
        "this wallet lacks",
        "download the note again from another node",
    )


def _unpad(plain: bytes) -> str:
    """Strips the padding from a decrypted note. Raises `ValueError` if it is invalid."""
    end = _LENGTH_BYTES + int.from_bytes(plain[:_LENGTH_BYTES], "big")
    if len(plain) < end or any(plain[end:]):
        raise ValueError("invalid padding")
    return plain[_LENGTH_BYTES:end].decode()


def _info(context: _NoteContext, recipient: bytes) -> bytes:
    return _SEAL_CONTEXT.encode(_SealContext(context, recipient))
