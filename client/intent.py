"""A write-ahead log for transactions whose outcome is not known yet.

A submission that times out may still be committed, and its author then needs the keys that it
created. An intent is therefore written to disk before anything is sent, encrypted with the wallet's
passphrase, and deleted once the outcome is known and the wallet is updated. Each intent is a file
next to the wallet; neither its name nor its bytes reveal the content.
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
from client.wallets.encrypted_file import FILE_BYTES_MAX, PLAIN_BYTES_MAX, limits_of, lock, unlock
from client.wallets.wallet import Wallet

ATTEMPTS_MAX: Final = 64
_KIND: Final = "medlock-intent"


class Intent(Redacted, frozen=True):
    """A pending transaction that captures EPCIS events, saved with all that is needed to finish it
    after a crash.

    `attempts` are signed copies of the transaction that differ only in expiry, newest last. At most
    one can take effect, because they all capture the same `events`. `digest` is the hash of the
    EPCIS document. `keys` are the category keys to add to the sender's wallet after the commit.
    """

    digest: Hash
    attempts: Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=ATTEMPTS_MAX)]
    attachments: tuple[bytes, ...]
    events: tuple[CapturedEvent, ...]
    keys: tuple[CategoryKey, ...]

    @property
    def transactions(self) -> tuple[SignedTransaction, ...]:
        return tuple(SIGNED.decode(raw) for raw in reversed(self.attempts))

    @property
    def valid_until_ms(self) -> int:
        """The time (UTC milliseconds) until which the most recently signed copy of the transaction
        can be committed."""
        return BODY.decode(self.transactions[0].body).valid_until_ms

    def renewed(self, key: SigningKey, genesis_hash: bytes, valid_until_ms: int) -> "Intent":
        """Returns a copy whose transaction has a new expiry, signed with the sender's `key`."""
        last = BODY.decode(self.transactions[0].body)
        body = msgspec.structs.replace(last, valid_until_ms=valid_until_ms)
        fresh = SIGNED.encode(sign_transaction(body, key, genesis_hash))
        return msgspec.structs.replace(self, attempts=(*self.attempts, fresh)[-ATTEMPTS_MAX:])

    def applied_to(self, wallet: Wallet) -> Wallet:
        """Returns `wallet` with the keys that this transaction created. Use it once the transaction
        is committed."""
        for key in self.keys:
            wallet = wallet.with_category_key(key)
        return wallet


_INTENT: Final = Codec[Intent](Intent, name="intent", bytes_max=PLAIN_BYTES_MAX)


def capture_intent(submission: CaptureSubmission, document: bytes, wallet: Wallet) -> Intent:
    """Returns the `Intent` to save before `submission` is sent, so that a crash cannot lose the
    keys that it adds to the sender's `wallet`. `document` is the hash of its EPCIS document."""
    return Intent(
        document,
        (submission.transaction.raw,),
        submission.transaction.attachments,
        submission.events,
        tuple(k for k in submission.wallet.category_keys if k not in wallet.category_keys),
    )


class IntentFile:
    """The encrypted file that stores one pending transaction, next to its author's wallet."""

    def __init__(self, path: Path, wallet: Path, passphrase: bytes) -> None:
        self.path = path
        self._wallet = wallet
        self._passphrase = passphrase

    @staticmethod
    def for_transaction(wallet: Path, passphrase: bytes, first: bytes) -> "IntentFile":
        """Returns the file for a pending transaction. `first` is the transaction's original ID,
        from before any renewal of its expiry."""
        path = wallet.with_name(f".{wallet.name}.intent-{first.hex()}")
        return IntentFile(path, wallet, passphrase)

    @staticmethod
    def all_of(wallet: Path, passphrase: bytes) -> Iterator["IntentFile"]:
        """Yields the files of this wallet's pending transactions."""
        start = f".{wallet.name}.intent-"
        for path in sorted(wallet.parent.iterdir()):
            if path.name.startswith(start):
                yield IntentFile(path, wallet, passphrase)

    @property
    def exists(self) -> bool:
        return self.path.exists()

    def save(self, intent: Intent, random: Random) -> None:
        """Durably writes `intent`, encrypted like the wallet but with a salt from `random`."""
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
        """Returns the saved pending transaction, renewing it first if it expires too soon.

        If `is_in_time(intent)` is false, `change(intent)` signs it with a later expiry, and the
        result is encrypted with a salt from `random` and saved. The wallet is locked meanwhile, so
        that only one process renews it.
        """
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
        """Returns the pending transaction, or None if it has completed. Raises `WalletError` if the
        file cannot be decrypted or decoded."""
        try:
            raw = read_bounded(self.path, FILE_BYTES_MAX)
        except FileNotFoundError:
            return None
        try:
            return _INTENT.decode(unlock(_KIND, raw, self._passphrase))
        except InvalidMessage as error:
            raise WalletError(
                "wallet.malformed",
                error.cause,
                "use the Medlock version that wrote the file",
                str(self.path),
            ) from None

    def delete(self) -> None:
        """Deletes the pending transaction's file. Call this once the outcome is known and the
        wallets are saved."""
        self.path.unlink(missing_ok=True)
