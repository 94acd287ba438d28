"""Replaces the keys in a wallet so that no interruption can lose a key.

1. `with_pending_keys` or `with_pending_organization_key` appends new keys, and the caller saves
   the wallet.
2. A transaction registers the public keys.
3. `activate_pending_keys` or `activate_organization_key` makes the registered keys active.

Whether or not the transaction ever commits, the wallet has the valid keys. Each attempt generates
new keys, because earlier ones may have been copied. Old encryption keys are kept for decryption.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey, SigningKey
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.errors import WalletError
from client.wallets.wallet import PRIVATE_KEYS_MAX, Wallet
from ledger.schema.identity import OrganizationKeyEntry, PrincipalEntry


def with_pending_keys(wallet: Wallet, random: Random) -> Wallet:
    """Returns `wallet` with inactive new signing and encryption keys, generated from `random`."""
    return replace(
        wallet,
        encryption_keys=_with_new_key(wallet.encryption_keys, random),
        pending_signing_seeds=(*wallet.pending_signing_seeds, random(32)),
    )


def pending_card(wallet: Wallet) -> GenesisPrincipal:
    """Returns a wallet's newest public keys that are not registered on the ledger yet."""
    signing_key = SigningKey(wallet.pending_signing_seeds[-1])
    encryption_key = wallet.encryption_keys[-1]
    return GenesisPrincipal(
        wallet.principal, wallet.kind, signing_key.public, encryption_key.public
    )


def with_pending_organization_key(wallet: Wallet, random: Random) -> Wallet:
    """Returns `wallet` with an inactive new organization key, generated from `random`."""
    return replace(wallet, organization_keys=_with_new_key(wallet.organization_keys, random))


def activate_pending_keys(wallet: Wallet, entry: PrincipalEntry) -> Wallet:
    """Returns `wallet` with its pending keys made active if the ledger has registered them, and
    otherwise unchanged. `entry` is the ledger entry of the wallet's principal."""
    for seed in wallet.pending_signing_seeds:
        if SigningKey(seed).public == entry.signing_keys[-1].public_key:
            return replace(
                wallet,
                signing_seed=seed,
                encryption_keys=_move_to_front(entry.encryption_key, wallet.encryption_keys),
                pending_signing_seeds=tuple(
                    pending for pending in wallet.pending_signing_seeds if pending != seed
                ),
            )
    return wallet


def activate_organization_key(wallet: Wallet, current: EncryptionKey) -> Wallet:
    """Returns `wallet` with the organization key whose public key is `current` as the active
    one."""
    return replace(wallet, organization_keys=_move_to_front(current, wallet.organization_keys))


def without_pending_organization_keys(
    wallet: Wallet, entries: Sequence[OrganizationKeyEntry | None]
) -> Wallet:
    """Returns `wallet` with only its registered organization keys, newest first, or unchanged if it
    has none. `entries` has the ledger entry of each key, or None. Never save the result."""
    pairs = zip(wallet.organization_keys, entries, strict=True)
    numbered = {entry.number: key for key, entry in pairs if entry is not None}
    keys = tuple(numbered[number] for number in sorted(numbered, reverse=True))
    return replace(wallet, organization_keys=keys or wallet.organization_keys)


def _with_new_key(keys: tuple[PrivateKey, ...], random: Random) -> tuple[PrivateKey, ...]:
    if len(keys) >= PRIVATE_KEYS_MAX:
        raise WalletError(
            "wallet.full",
            f"the wallet already has the maximum of {PRIVATE_KEYS_MAX} encryption keys",
            "keep this wallet to decrypt existing data, and create a new one",
        )
    return (*keys, new_private_key(random))


def _move_to_front(
    public: EncryptionKey | None, keys: tuple[PrivateKey, ...]
) -> tuple[PrivateKey, ...]:
    return tuple(sorted(keys, key=lambda key: key.public != public))
