"""Replaces the keys of a wallet so that no interruption loses one.

1. `with_pending_keys` or `with_pending_organization_key` adds new keys behind those in use, and the
   caller writes the wallet to disk.
2. A transaction names the public keys.
3. `activate_pending_keys` and `activate_organization_key` put the keys first that the ledger names.

Whatever becomes of the transaction, and whenever, the wallet has the keys that count. A second
attempt makes keys of its own: those of the first may have been copied in the meantime. Old
encryption keys stay, to open what was sealed to them.
"""

from msgspec.structs import replace

from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey, SigningKey, Suite
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.errors import WalletError
from client.wallets.wallet import PRIVATE_KEYS_MAX, Wallet
from ledger.schema.identity import PrincipalEntry


def with_pending_keys(wallet: Wallet, random: Random) -> Wallet:
    """`wallet` with a new signing key and a new encryption key, neither of them in use."""
    return replace(
        wallet,
        encryption_keys=_one_more(wallet.encryption_keys, random),
        pending_signing_seeds=(*wallet.pending_signing_seeds, random(32)),
    )


def pending_card(wallet: Wallet) -> GenesisPrincipal:
    """The public keys of what `with_pending_keys` has just added."""
    signing_key = SigningKey(wallet.pending_signing_seeds[-1])
    encryption_key = wallet.encryption_keys[-1]
    return GenesisPrincipal(
        wallet.principal, wallet.kind, signing_key.public, encryption_key.public
    )


def with_pending_organization_key(wallet: Wallet, random: Random) -> Wallet:
    """`wallet` with a new key for its organization, as the last of `organization_keys`."""
    return replace(wallet, organization_keys=_one_more(wallet.organization_keys, random))


def activate_pending_keys(wallet: Wallet, entry: PrincipalEntry) -> Wallet:
    """`wallet` with those keys in use that its principal's `entry` names, if they were pending."""
    for seed in wallet.pending_signing_seeds:
        if SigningKey(seed).public == entry.signing_keys[-1].public_key:
            return replace(
                wallet,
                signing_seed=seed,
                encryption_keys=_first(entry.encryption_key, wallet.encryption_keys),
                pending_signing_seeds=tuple(
                    each for each in wallet.pending_signing_seeds if each != seed
                ),
            )
    return wallet


def activate_organization_key(wallet: Wallet, current: EncryptionKey) -> Wallet:
    """`wallet` with the organization's `current` key in use, if it has that key."""
    return replace(wallet, organization_keys=_first(current, wallet.organization_keys))


def _one_more(keys: tuple[PrivateKey, ...], random: Random) -> tuple[PrivateKey, ...]:
    if len(keys) >= PRIVATE_KEYS_MAX:
        raise WalletError(
            "wallet.full",
            f"the wallet has {PRIVATE_KEYS_MAX} such encryption keys and no room for another",
            "keep this wallet for what was sealed to it, and continue with a new one",
        )
    return (*keys, new_private_key(Suite.ML_KEM_768_X25519, random))


def _first(public: EncryptionKey | None, keys: tuple[PrivateKey, ...]) -> tuple[PrivateKey, ...]:
    return tuple(sorted(keys, key=lambda key: key.public != public))
