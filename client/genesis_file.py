"""Reads and writes a consortium's JSON files: genesis, member cards, member lists and proofs."""

import json
from pathlib import Path
from typing import Any, Final

import msgspec

from chain.card import Card
from chain.codec import Record
from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.genesis import GENESIS_BYTES_MAX, Genesis, check_genesis
from chain.history import HistoryProof
from chain.lineage import PROOF_BYTES_MAX, Checkpoint
from client.files import read_bounded, write_atomically
from ledger.schema.identity import OrganizationEntry

_PUBLIC_MODE: Final = 0o644
_HISTORY_BYTES_MAX: Final = 1 << 14
_CARD_BYTES_MAX: Final = 1 << 18


class MemberList(Record, frozen=True):
    """The consortium's members and their nodes as of the block `checkpoint` or later, as reported
    by a node. A recovery statement has the same format. There, `adopted` is an encoded block that a
    surviving validator had prepared but not committed, and that the recovered chain keeps."""

    checkpoint: Checkpoint
    members: tuple[OrganizationEntry, ...]
    adopted: bytes | None = None


def save_genesis(path: Path, genesis: Genesis) -> None:
    write_document(path, to_document(genesis))


def load_genesis(path: Path) -> Genesis:
    """Reads a genesis file and checks that a network can start from it.

    Raises `InvalidMessage` with the field at fault, or `OSError` if the file is unreadable.
    """
    genesis = _load(path, Genesis, GENESIS_BYTES_MAX * 2)
    check_genesis(genesis)
    return genesis


def save_card(path: Path, card: Card) -> None:
    """Writes a member card: an organization's public keys, role and node."""
    write_document(path, to_document(card))


def load_card(path: Path) -> Card:
    """Reads a member card without verifying its signature. Raises `InvalidMessage` or `OSError`."""
    return _load(path, Card, _CARD_BYTES_MAX)


def load_members(path: Path, genesis: Genesis) -> MemberList:
    """Reads a file that lists the consortium's members, and verifies its checkpoint against
    `genesis`. Raises `InvalidMessage` if it is invalid, or `OSError` if it is unreadable."""
    found = load_draft(path)
    found.checkpoint.verify(genesis)
    return found


def load_draft(path: Path) -> MemberList:
    """Reads a list of the members, or a partly signed recovery statement, without verifying it."""
    return _load(path, MemberList, PROOF_BYTES_MAX * 2)  # The file is indented.


def load_history(path: Path) -> HistoryProof:
    """Reads a history proof without verifying it. Raises `InvalidMessage` or `OSError`."""
    return _load(path, HistoryProof, _HISTORY_BYTES_MAX)


def write_document(path: Path, document: Any) -> None:
    """Writes indented JSON to a file that all users can read."""
    text = json.dumps(document, indent=2, ensure_ascii=False)
    write_atomically(path, f"{text}\n".encode(), _PUBLIC_MODE)


def _load[T](path: Path, shape: type[T], bytes_max: int) -> T:
    raw = read_bounded(path, bytes_max)
    if len(raw) > bytes_max:
        raise InvalidMessage("document.too_large", "", f"the file exceeds {bytes_max} bytes")
    try:
        document = msgspec.json.decode(raw)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise InvalidMessage("document.malformed", "", "not valid JSON") from None
    return from_document(shape, document)
