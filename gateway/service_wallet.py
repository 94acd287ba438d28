"""Keeps the service wallet in step with the chain."""

import logging
import os
from pathlib import Path
from typing import Final

from client.crypto.category import CategoryName
from client.wallets.wallet import update_wallet
from gateway.core.chain import Chain
from gateway.core.retry import run_with_retries
from gateway.keys.service_keys import ServiceKeys
from gateway.keys.vault import Vault
from gateway.records.erasure import Eraser
from ledger.access import patient_queries
from node.backend import Busy
from node.operator.keys import SERVICE_WALLET, load_service_wallet

_LOG: Final = logging.getLogger("medlock.gateway")


def import_category_keys(chain: Chain, vault: Vault) -> None:
    """Stores the wallet's category keys in the vault, unless they are erased. Blocking."""
    keys = chain.wallet.category_keys
    vault.store_write_keys(*(key for key in keys if not _is_erased(chain, key.name)))


async def catch_up_wallet(chain: Chain, eraser: Eraser, service_keys: ServiceKeys) -> None:
    """Removes erased category keys from the service wallet, and switches to the gateway keys that
    are registered on the ledger. This runs at startup because the wallet file may be an older copy,
    and the blocks with those changes are not processed again."""

    def forget_erased() -> None:
        for key in chain.wallet.category_keys:
            if _is_erased(chain, key.name):
                eraser.forget(key.name.owner, key.name.category, None)

    try:
        await run_with_retries(chain, forget_erased)
        await service_keys.activate_registered_keys()
    except Busy as busy:
        _LOG.error("the service wallet stays outdated until the next start: %s", busy.cause)


def _is_erased(chain: Chain, name: CategoryName) -> bool:
    state = chain.state
    epoch = patient_queries.epoch(state, name.owner, name.category, name.author, name.epoch)
    return epoch is not None and patient_queries.is_erased(state, epoch.seals)


def forget_in_wallet(
    keys_path: Path, passphrase: bytes, owner: bytes, category: bytes | None, record: bytes | None
) -> None:
    """Deletes the keys of an erased patient or category from the service wallet, since the vault
    would otherwise import them again on restart. Raises `Busy` if the wallet cannot be written."""
    if record is not None:
        return
    wallet = load_service_wallet(keys_path, passphrase)
    # Avoid writing when there is nothing to delete, because DIR/keys may be read-only.
    if wallet.without_patient(owner, category) == wallet:
        return
    try:
        update_wallet(
            keys_path / SERVICE_WALLET,
            passphrase,
            os.urandom,
            lambda kept: kept.without_patient(owner, category),
        )
    except OSError:
        # An `OSError` would crash the node again on every restart; `Busy` retries the erasure.
        cause = (
            "cannot write the service wallet in DIR/keys; check its permissions and the free space"
        )
        raise Busy("wallet.not_writable", cause) from None
