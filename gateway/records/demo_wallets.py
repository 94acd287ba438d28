"""Patient wallets for test networks, which let one person act in every role.

On any other network, the hospital never generates a patient's keys (ADR 0040).
"""

from collections.abc import Sequence
from pathlib import Path

from client.crypto.sealing import Random
from client.files import write_atomically
from client.wallets.wallet import Wallet, encrypt_wallet
from node.operator.keys import PASSPHRASE, RANDOM_PASSPHRASE, find_passphrase


class DemoWallets:
    """A folder of patient wallets, encrypted with the passphrase in its `passphrase` file or else
    with the node's. All methods block."""

    def __init__(self, folder: Path, keys_passphrase: bytes, random: Random) -> None:
        self._folder = folder
        self._keys_passphrase = keys_passphrase
        self._random = random

    def path(self, patient: bytes) -> Path:
        return self._folder / f"patient-{patient.hex()}.wallet"

    def keep(self, patients: Sequence[Wallet]) -> None:
        """Durably saves the wallets of new patients. Raises `OperatorError` or `OSError`."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        passphrase = self._keys_passphrase
        if (self._folder / PASSPHRASE).exists():
            passphrase = find_passphrase(self._folder)
        for patient in patients:
            raw = encrypt_wallet(patient, passphrase, RANDOM_PASSPHRASE, self._random)
            write_atomically(self.path(patient.principal), raw)

    def discard(self, patients: Sequence[Wallet]) -> None:
        """Deletes the wallets of patients whose registration failed."""
        for patient in patients:
            self.path(patient.principal).unlink(missing_ok=True)
