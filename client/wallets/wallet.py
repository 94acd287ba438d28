"""Wallets, which store the keys of one principal in a passphrase-encrypted file.

A wallet can also contain its organization's secret category keys. Wallets are immutable: a change
creates a new value, which replaces the file atomically. The `repr` hides all fields, so that
secrets cannot reach a log.
"""

from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from chain.codec import Codec
from chain.document import to_document
from chain.errors import InvalidMessage
from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey, SigningKey
from chain.ownership import owned
from chain.types import MemberId, PrincipalId, PrincipalKind
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.crypto.sealing import PrivateKey, Random, check_private_key, new_private_key
from client.errors import WalletError
from client.files import locked, read_bounded, write_atomically
from client.redacted import Redacted
from client.wallets.encrypted_file import (
    FILE_BYTES_MAX,
    MODERATE,
    PLAIN_BYTES_MAX,
    KdfLimits,
    limits_of,
    lock,
    unlock,
)
from ledger.ids import EVENT_CATEGORY, organization_owner
from ledger.schema.succession import HANDOVER_KEYS_MAX

PRIVATE_KEYS_MAX: Final = HANDOVER_KEYS_MAX
CATEGORY_KEYS_MAX: Final = 262_144

_KIND: Final = "medlock-wallet"
_Seed = Annotated[bytes, Meta(min_length=32, max_length=32)]
_FINGERPRINT_BYTES: Final = 16


class Wallet(Redacted, frozen=True):
    """The private keys of one principal. In each list of keys, the active one comes first.

    `organization` is None for a patient. Only a gateway's wallet has `organization_keys`.
    `pending_signing_seeds` are not yet registered on the ledger (`client.wallets.key_replacement`).
    """

    organization: MemberId | None
    principal: PrincipalId
    kind: PrincipalKind
    signing_seed: _Seed
    encryption_keys: Annotated[
        tuple[PrivateKey, ...], Meta(min_length=1, max_length=PRIVATE_KEYS_MAX)
    ]
    organization_keys: Annotated[tuple[PrivateKey, ...], Meta(max_length=PRIVATE_KEYS_MAX)] = ()
    category_keys: Annotated[tuple[CategoryKey, ...], Meta(max_length=CATEGORY_KEYS_MAX)] = ()
    pending_signing_seeds: Annotated[tuple[_Seed, ...], Meta(max_length=PRIVATE_KEYS_MAX)] = ()

    @property
    def signing_key(self) -> SigningKey:
        return SigningKey(self.signing_seed)

    @property
    def author(self) -> bytes:
        """The ID that appears as the author of this wallet's records: the organization's owner ID,
        or the principal's own ID if the wallet has no organization."""
        if self.organization is None:
            return self.principal
        return organization_owner(self.organization)

    def keyring(self) -> tuple[tuple[bytes, PrivateKey], ...]:
        """Returns all decryption keys as (recipient ID, key) pairs."""
        own = tuple((self.principal, key) for key in self.encryption_keys)
        if self.organization is None:
            return own
        owner = organization_owner(self.organization)
        return own + tuple((owner, key) for key in self.organization_keys)

    def category_key(self, name: CategoryName) -> CategoryKey | None:
        return next((key for key in self.category_keys if key.name == name), None)

    def current_key(self, owner: bytes, category: bytes | None = None) -> CategoryKey | None:
        """Returns the wallet's newest key for writing `owner`'s records in `category`, or None.

        Without `category`, uses the owner's first category in the wallet, which is assumed to be
        the general category. Categories for supply chain events are skipped.
        """
        ours = [
            key
            for key in self.category_keys
            if (key.name.owner, key.name.author) == (owner, self.author)
            and (
                key.name.category == category
                if category is not None
                else not key.name.category.startswith(EVENT_CATEGORY)
            )
        ]
        same = [key for key in ours if key.name.category == ours[0].name.category]
        return max(same, key=lambda key: key.name.epoch, default=None)

    def with_category_key(self, key: CategoryKey) -> Wallet:
        if self.category_key(key.name) == key:
            return self
        others = tuple(held for held in self.category_keys if held.name != key.name)
        return msgspec.structs.replace(self, category_keys=(*others, key))

    def without_patient(self, patient: bytes, category: bytes | None = None) -> Wallet:
        """Returns a copy without the category keys of an erased patient or patient category."""
        kept = tuple(
            key
            for key in self.category_keys
            if key.name.owner != patient or category not in {None, key.name.category}
        )
        return msgspec.structs.replace(self, category_keys=kept)


WALLET: Final = Codec[Wallet](Wallet, name="wallet", bytes_max=PLAIN_BYTES_MAX)


def new_wallet(
    kind: PrincipalKind,
    organization: str | None,
    random: Random,
    *,
    organization_keys: tuple[PrivateKey, ...] = (),
) -> Wallet:
    """Creates a wallet for a principal of type `kind`, with an ID and keys generated from `random`.
    `organization_keys` are for a service wallet."""
    chosen, seed = random(16), random(32)
    # A patient or proxy does not know who will register them, but co-signs with this key.
    owner = SigningKey(seed).public if organization is None else organization_owner(organization)
    return Wallet(
        organization,
        owned(chosen, owner),
        kind,
        seed,
        (new_private_key(random),),
        organization_keys,
    )


def card(wallet: Wallet) -> GenesisPrincipal:
    """Returns the public part of a wallet: its principal's ID, kind and public keys."""
    return GenesisPrincipal(
        wallet.principal, wallet.kind, wallet.signing_key.public, wallet.encryption_keys[0].public
    )


def card_code(patient: bytes, key: EncryptionKey) -> str:
    """Returns the text of the QR code that identifies a patient: `MEDLOCK:PSEUDONYM:FINGERPRINT`,
    in 73 uppercase characters to keep the code small.

    The fingerprint is a hash of the patient's public encryption `key`, so the person who scans the
    code can check that the ledger has the same key. The code grants no access.
    """
    digest = sha256(b"medlock card" + patient + bytes((key.suite,)) + key.public).digest()
    return f"medlock:{patient.hex()}:{digest[:_FINGERPRINT_BYTES].hex()}".upper()


def recipient(wallet: Wallet) -> Recipient:
    return Recipient(wallet.principal, wallet.encryption_keys[0].public)


def show_document(wallet: Wallet) -> dict[str, Any]:
    """Returns the output of `medlock wallet show`, which has no secrets or patient identities."""
    return {
        "organization": wallet.organization,
        "card": to_document(card(wallet)),
        "encryption_suites": [key.suite for key in wallet.encryption_keys],
        "organization_keys": [to_document(key.public) for key in wallet.organization_keys],
        "category_keys": [
            {
                "owner": key.name.owner.hex(),
                "category": key.name.category.hex(),
                "author": key.name.author.hex(),
                "epoch": key.name.epoch,
            }
            for key in wallet.category_keys
        ],
        "patients": len({key.name.owner for key in wallet.category_keys} - {wallet.author}),
    }


def encrypt_wallet(wallet: Wallet, passphrase: bytes, limits: KdfLimits, random: Random) -> bytes:
    return lock(_KIND, WALLET.encode(wallet), passphrase, limits, random)


def decrypt_wallet(raw: bytes, passphrase: bytes) -> Wallet:
    """Decrypts the contents of a wallet file.

    Raises `WalletError`: `wallet.malformed` if it is not a wallet, or `wallet.does_not_open` for a
    wrong passphrase or a modified file, which cannot be distinguished.
    """
    return _decode(unlock(_KIND, raw, passphrase))


def save_wallet(
    path: Path, wallet: Wallet, passphrase: bytes, random: Random, limits: KdfLimits = MODERATE
) -> None:
    """Atomically creates a wallet file with mode 0600. Raises `WalletError` if it exists. `limits`
    sets the key derivation cost, and `random` supplies the salt and nonce."""
    with locked(path):
        if path.exists():
            raise WalletError(
                "wallet.exists",
                "the file already exists",
                "choose a different file name",
                str(path),
            )
        write_atomically(path, encrypt_wallet(wallet, passphrase, limits, random))


def load_wallet(path: Path, passphrase: bytes) -> Wallet:
    """Reads and decrypts the wallet at `path`. Raises `WalletError` if that fails."""
    return decrypt_wallet(_read(path), passphrase)


def update_wallet(
    path: Path, passphrase: bytes, random: Random, change: Callable[[Wallet], Wallet]
) -> Wallet:
    """Replaces the wallet file with `change(wallet)` under a file lock, and returns the result.

    The file keeps its Argon2id cost settings but gets a new salt and nonce from `random`.
    """
    with locked(path):
        raw = _read(path)
        wallet = decrypt_wallet(raw, passphrase)
        changed = change(wallet)
        if changed != wallet:
            write_atomically(path, encrypt_wallet(changed, passphrase, limits_of(raw), random))
        return changed


def _read(path: Path) -> bytes:
    try:
        return read_bounded(path, FILE_BYTES_MAX)
    except OSError as error:
        raise WalletError(
            "wallet.unreadable", f"{error.strerror}", "specify a wallet file", str(path)
        ) from None


def _decode(plain: bytes) -> Wallet:
    try:
        wallet = WALLET.decode(plain)
        for index, key in enumerate((*wallet.encryption_keys, *wallet.organization_keys)):
            check_private_key(key, f"wallet.keys[{index}]")
        return wallet  # noqa: TRY300 - the checks belong to it
    except InvalidMessage as error:
        raise WalletError(
            "wallet.malformed",
            error.cause,
            "use the Medlock version that created the wallet",
            error.field,
        ) from None
