"""Transactions with supply events, and ways to reach into a view's folder and processes."""

from collections.abc import Iterable
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from chain.ownership import attachment_hash
from chain.transaction import SIGNED, AttachmentRef, Transaction, sign_transaction
from client.wallets.wallet import Wallet
from ledger.actions import ACTION, Action
from ledger.ids import organization_owner
from ledger.schema.goods import EventContent
from ledger.schema.record import CategoryOpen
from simulator.goods import Step, capture_of
from supply.view.view import View, copy_file
from tests.support.randomness import random_bytes

DAY_MS = 86_400_000


class Signed(NamedTuple):
    raw: bytes
    attachments: tuple[bytes, ...]
    actions: tuple[Action, ...]


def reporting(wallet: Wallet, genesis_hash: bytes, now_ms: int, steps: Iterable[Step]) -> Signed:
    """Returns a transaction that opens a category, and then reports the `steps` of one member."""
    nonce = random_bytes(16)
    attachments = [random_bytes(16)]
    seals = attachment_hash(attachments[0], wallet.principal)
    actions: list[Action] = []
    for step in steps:
        if not actions:
            actions.append(CategoryOpen(organization_owner(step.member), nonce, seals))
        attachments.append(random_bytes(16))
        document = attachment_hash(attachments[-1], wallet.principal)
        actions.append(capture_of(step, EventContent(nonce, 0, document, sha256(nonce).digest())))
    refs = tuple(AttachmentRef(attachment_hash(raw, wallet.principal), 16) for raw in attachments)
    encoded = tuple(map(ACTION.encode, actions))
    transaction = Transaction(wallet.principal, nonce, now_ms + 600_000, encoded, refs)
    raw = SIGNED.encode(sign_transaction(transaction, wallet.signing_key, genesis_hash))
    return Signed(raw, tuple(attachments), tuple(actions))


def long_history(member: str, now_ms: int, count: int) -> list[Step]:
    """Returns an intake of `count` units a year ago, and a write-off of each in the last days."""
    intake = Step(member, "commissioning", now_ms - 365 * DAY_MS, "LONG", (), count)
    times_ms = range(now_ms - 5 * DAY_MS, now_ms - 5 * DAY_MS + count)
    return [intake, *(Step(member, "destroying", at_ms, "LONG", (), 1) for at_ms in times_ms)]


def backdated(member: str, now_ms: int, number: int = 0) -> Step:
    """Returns a write-off before those of `long_history`, which leaves one of them no unit."""
    return Step(member, "destroying", now_ms - 300 * DAY_MS - number, "LONG", (), 1)


def view_file(folder: Path) -> Path:
    (file,) = folder.glob("view-*.sqlite")
    return file


def digest_of(folder: Path, scratch: Path) -> bytes:
    """Returns the digest of the view in `folder`, which may be in use."""
    copy = scratch / f"{random_bytes(8).hex()}.sqlite"
    copy_file(view_file(folder), copy)
    with closing(View(copy)) as view:
        return view.digest()


def keepers_of(parent: int) -> list[int]:
    """Returns the IDs of the running keepers that the process `parent` has started."""
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            is_child = int(fields[1]) == parent
            if is_child and b"supply.view.keeper" in (folder / "cmdline").read_bytes():
                found.append(int(folder.name))
    return found
