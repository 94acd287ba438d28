"""Wallets for the patients of a test network, so that one person can play everybody.

On any other network the hospital makes no keys for a patient (ADR 0040).
"""

from collections.abc import Sequence
from pathlib import Path

from client.crypto.sealing import Random
from client.files import write_atomically
from client.wallets.wallet import Wallet, encrypt_wallet
from node.operator.keys import PASSPHRASE, RANDOM_PASSPHRASE, find_passphrase


class DemoWallets:
    """A folder of patients' wallets. Blocks."""

    def __init__(self, folder: Path, keys_passphrase: bytes, random: Random) -> None:
        """A file `passphrase` in `folder` encrypts them; without it, the node's own passphrase
        does."""
        self._folder = folder
        self._keys_passphrase = keys_passphrase
        self._random = random

    def path(self, patient: bytes) -> Path:
        """The wallet file of `patient`."""
        return self._folder / f"patient-{patient.hex()}.wallet"

    def keep(self, patients: Sequence[Wallet]) -> None:
        """Saves the wallets, on disk at return. Raises `OperatorError` and `OSError`."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        passphrase = self._keys_passphrase
        if (self._folder / PASSPHRASE).exists():
            passphrase = find_passphrase(self._folder)
        for patient in patients:
            raw = encrypt_wallet(patient, passphrase, RANDOM_PASSPHRASE, self._random)
            write_atomically(self.path(patient.principal), raw)

    def discard(self, patients: Sequence[Wallet]) -> None:
        """Deletes the wallets of patients who were not registered."""
        for patient in patients:
            self.path(patient.principal).unlink(missing_ok=True)
