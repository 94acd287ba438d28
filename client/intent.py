"""Transactions that a member is about to submit, stored until their outcome is known.

A put that times out may still be committed. Its author then needs the keys that it created.
So an intent is written to disk, encrypted with the wallet's passphrase, before anything is sent,
and deleted once its transaction is decided and the wallet is updated. One file for each, beside the
wallet; neither its name nor its bytes reveal the content.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from chain.codec import Codec
from chain.errors import InvalidMessage
from chain.keys import SigningKey
from chain.transaction import BODY, SIGNED, SignedTransaction, sign_transaction
from chain.types import Hash
from client.crypto.category import CategoryKey
from client.crypto.sealing import Random
from client.errors import WalletError
from client.event_capture import CapturedEvent, CaptureSubmission
from client.files import locked, read_bounded, write_atomically
from client.redacted import Redacted
from client.submission import BundleSubmission, PutRecord
from client.wallets.encrypted_file import FILE_BYTES_MAX, PLAIN_BYTES_MAX, limits_of, lock, unlock
from client.wallets.wallet import Wallet

ATTEMPTS_MAX: Final = 64
_KIND: Final = "medlock-intent"


class Intent(Redacted, frozen=True):
    """`attempts` are encoded `SignedTransaction`s that differ in their expiry only, the newest
    last: at most one of them can take effect, because all of them put the same new records.

    `digest` is that of the canonical resources of a bundle, which become `records`, or of a
    document of events, which become `events`; `keys` are added to the author's wallet;
    `patient` is a new patient's demo wallet and `place` the path at which to save it.
    """

    digest: Hash
    attempts: Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=ATTEMPTS_MAX)]
    attachments: tuple[bytes, ...]
    records: tuple[PutRecord, ...]
    events: tuple[CapturedEvent, ...]
    keys: tuple[CategoryKey, ...]
    patient: Wallet | None
    place: str | None

    @property
    def transactions(self) -> tuple[SignedTransaction, ...]:
        """The attempts, the newest first."""
        return tuple(SIGNED.decode(raw) for raw in reversed(self.attempts))

    @property
    def valid_until_ms(self) -> int:
        """The time (UTC milliseconds) until which the newest attempt can be committed."""
        return BODY.decode(self.transactions[0].body).valid_until_ms

    def renewed(self, key: SigningKey, genesis_hash: bytes, valid_until_ms: int) -> "Intent":
        """This intent with one more attempt: the same actions, nonce and co-signatures, a later
        expiry."""
        last = BODY.decode(self.transactions[0].body)
        body = msgspec.structs.replace(last, valid_until_ms=valid_until_ms)
        fresh = SIGNED.encode(sign_transaction(body, key, genesis_hash))
        return msgspec.structs.replace(self, attempts=(*self.attempts, fresh)[-ATTEMPTS_MAX:])

    def applied_to(self, wallet: Wallet) -> Wallet:
        """`wallet` with the keys of this intent, once it is committed."""
        for key in self.keys:
            wallet = wallet.with_category_key(key)
        return wallet


_INTENT: Final = Codec[Intent](Intent, name="intent", bytes_max=PLAIN_BYTES_MAX)


def intent_of(
    submission: BundleSubmission, bundle: bytes, wallet: Wallet, place: Path | None
) -> Intent:
    """The intent for `submission`, which was prepared from `wallet`."""
    updated = submission.wallet
    return Intent(
        bundle,
        (submission.transaction.raw,),
        submission.transaction.attachments,
        submission.records,
        (),
        tuple(each for each in updated.category_keys if each not in wallet.category_keys),
        submission.patient_wallet,
        None if place is None else str(place.absolute()),
    )


def capture_intent(submission: CaptureSubmission, document: bytes, wallet: Wallet) -> Intent:
    """The intent for `submission`, which was prepared from `wallet`; `document` is its digest."""
    return Intent(
        document,
        (submission.transaction.raw,),
        submission.transaction.attachments,
        (),
        submission.events,
        tuple(k for k in submission.wallet.category_keys if k not in wallet.category_keys),
        None,
        None,
    )


class IntentFile:
    """One intent on disk, beside its author's wallet."""

    def __init__(self, path: Path, wallet: Path, passphrase: bytes) -> None:
        self.path = path
        self._wallet = wallet
        self._passphrase = passphrase

    @staticmethod
    def for_transaction(wallet: Path, passphrase: bytes, first: bytes) -> "IntentFile":
        """The file for the intent whose first attempt has the id `first`."""
        path = wallet.with_name(f".{wallet.name}.intent-{first.hex()}")
        return IntentFile(path, wallet, passphrase)

    @staticmethod
    def all_of(wallet: Path, passphrase: bytes) -> Iterator["IntentFile"]:
        """The intents that earlier puts with this wallet have left."""
        start = f".{wallet.name}.intent-"
        for path in sorted(wallet.parent.iterdir()):
            if path.name.startswith(start):
                yield IntentFile(path, wallet, passphrase)

    @property
    def exists(self) -> bool:
        """True until `forget` is called."""
        return self.path.exists()

    def save(self, intent: Intent, random: Random) -> None:
        """Durable at return; uses the same key derivation limits as the wallet."""
        limits = limits_of(read_bounded(self._wallet, FILE_BYTES_MAX))
        write_atomically(
            self.path, lock(_KIND, _INTENT.encode(intent), self._passphrase, limits, random)
        )

    def renew(
        self,
        random: Random,
        is_in_time: Callable[[Intent], bool],
        change: Callable[[Intent], Intent],
    ) -> Intent:
        """Saves `change(intent)` unless another process has done so; returns the intent to continue
        with."""
        with locked(self._wallet):
            kept = self.load()
            if kept is None:
                raise WalletError(
                    "wallet.intent_gone",
                    "another command has completed this transaction",
                    "run the command again",
                    str(self.path),
                )
            if not is_in_time(kept):
                kept = change(kept)
                self.save(kept, random)
            return kept

    def load(self) -> Intent | None:
        """None if another process has completed it; raises `WalletError` if it cannot be opened."""
        try:
            raw = read_bounded(self.path, FILE_BYTES_MAX)
        except FileNotFoundError:
            return None
        try:
            return _INTENT.decode(unlock(_KIND, raw, self._passphrase))
        except InvalidMessage as error:
            raise WalletError(
                "wallet.malformed", error.cause, "use the release that wrote it", str(self.path)
            ) from None

    def delete(self) -> None:
        """Deletes the file, once the outcome is known and the wallets are saved."""
        self.path.unlink(missing_ok=True)
