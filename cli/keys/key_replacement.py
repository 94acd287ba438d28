"""The steps of `principal rotate-key` and `consortium organization rotate-key`.

`client.wallets.key_replacement` explains why it is safe to interrupt them at any point.
"""

import dataclasses
import os
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import msgspec

from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey, SigningKey
from cli.connection import Endpoint, UnlockedWallet, unlock_wallet
from cli.output import print_progress
from cli.session import Invocation, Session
from client import endpoints
from client.errors import ApiError
from client.wallets.key_replacement import (
    activate_organization_key,
    activate_pending_keys,
    pending_card,
    with_pending_keys,
    with_pending_organization_key,
)
from client.wallets.wallet import Wallet, update_wallet
from ledger.schema.identity import KeyRotate, OrganizationRekey
from node.operator.errors import CommitTimeout, InvalidArgument, MalformedFile, NotAuthorized

OVERLAP_S_MAX: Final = 366 * 86_400


async def replace_own_keys(
    invocation: Invocation, endpoint: Endpoint, overlap_ms: int
) -> dict[str, Any]:
    """Replaces the signing and encryption keys of the command's wallet, and updates its file. The
    old signing key stays valid for `overlap_ms`."""
    endpoint = await _with_accepted_keys(endpoint)
    async with invocation.session(endpoint) as session:
        wallet = session.wallet
        if wallet.organization_keys and await gateway_service(session) == wallet.principal:
            raise InvalidArgument(
                "a running gateway signs with this wallet's key",
                why="the gateway would keep signing with the old key",
                fix="run `medlock principal rotate-key --gateway --as ADMINISTRATOR`",
            )
        pending = _update(endpoint.unlocked, lambda wallet: with_pending_keys(wallet, os.urandom))
        print_progress(
            "The new keys are saved in the wallet. If this command is interrupted, run it again."
        )
        new_key = SigningKey(pending.pending_signing_seeds[-1])
        builder = session.api.builder()
        builder.rotate_keys(
            wallet.principal, new_key, pending_card(pending).encryption_key, overlap_ms
        )
        made: dict[str, Any] = {"principal": wallet.principal.hex(), "kind": wallet.kind}
        try:
            await session.commit(builder)
        except ApiError as error:
            # The commit invalidates the old key, and with it the token used to wait for it.
            if error.status != HTTPStatus.UNAUTHORIZED:
                raise
    now = await _with_accepted_keys(_with_wallet(endpoint, pending))
    if now.unlocked.wallet.signing_key.public != new_key.public:
        raise CommitTimeout("the new keys are not on the ledger yet", fix="run the command again")
    return made


async def replace_by_card(
    session: Session, card: GenesisPrincipal, overlap_ms: int
) -> dict[str, Any]:
    """Replaces a principal's public keys with those in `card`. Requires an administrator. The old
    signing key stays valid for `overlap_ms`."""
    _check_not_self(session, card.id)
    kind = (await session.api.principal(card.id)).kind
    if kind != card.kind:
        raise MalformedFile(
            f"the card is for a {card.kind}, but the ledger lists this ID as a {kind}",
            why="a principal's kind never changes, so the ID may belong to someone else",
            fix="check the ID with `medlock principal list`, and create the wallet again",
        )
    await session.submit(KeyRotate(card.id, card.signing_key, card.encryption_key, overlap_ms))
    return {"principal": card.id.hex(), "kind": kind}


def _check_not_self(session: Session, principal: bytes) -> None:
    """Raises if `principal` is the caller, so that administrators cannot lock themselves out."""
    if principal == session.wallet.principal:
        raise InvalidArgument(
            "administrators cannot replace their own keys with --card",
            fix="ask another administrator, or replace your own keys with `medlock principal "
            "rotate-key --as WALLET`",
        )


async def replace_gateway_keys(session: Session, overlap_ms: int) -> dict[str, Any]:
    """Asks the gateway to generate new service keys, and registers them on the ledger. The old
    signing key stays valid for `overlap_ms`."""
    await required_gateway_service(session)
    card = await session.api.post(endpoints.NEW_SERVICE_KEYS, None)
    made = await replace_by_card(session, card, overlap_ms)
    await session.api.get(endpoints.GATEWAY_KEYS)  # Waits until DIR/keys is up to date.
    return made


async def replace_organization_key(
    invocation: Invocation, session: Session, service_wallet: str | None, overlap_ms: int
) -> dict[str, Any]:
    """Replaces the organization's encryption key.

    The gateway generates the new key. Without a gateway, it is generated in `service_wallet`. For
    `overlap_ms`, new category keys may still be sealed to the old key.
    """
    member = session.wallet.organization
    if session.wallet.kind != "administrator":
        raise NotAuthorized("only an administrator can replace the organization's key")
    if (await gateway_service(session) is None) == (service_wallet is None):
        raise InvalidArgument(
            "--service-wallet is required if the organization runs no gateway, and not allowed "
            "otherwise",
            why="the new key must be generated in the wallet that has the old one",
        )

    async def submit(key: EncryptionKey) -> dict[str, Any]:
        action = OrganizationRekey(key, overlap_ms)
        return await session.submit(action, organization=member, overlap_ms=overlap_ms)

    if service_wallet is None:
        prepared = await session.api.post(endpoints.NEW_ORGANIZATION_KEY, None)
        made = await submit(prepared)
        await session.api.get(endpoints.GATEWAY_KEYS)  # Waits until DIR/keys is up to date.
        return made
    options = dataclasses.replace(invocation.options, wallet=service_wallet, passphrase_fd=None)
    service = unlock_wallet(options)
    if service.wallet.organization != member or service.wallet.kind != "service":
        raise InvalidArgument(f"--service-wallet is not a service wallet of {member}")
    (current,) = [
        organization.encryption_key
        for organization in await session.api.members()
        if organization.id == member
    ]
    pending = _update(
        service,
        lambda wallet: with_pending_organization_key(
            activate_organization_key(wallet, current), os.urandom
        ),
    )
    new_key = pending.organization_keys[-1].public
    made = await submit(new_key)
    _update(service, lambda wallet: activate_organization_key(wallet, new_key))
    return made


async def gateway_service(session: Session) -> bytes | None:
    """Returns the principal ID of the organization's gateway, or None if it has no gateway.

    Raises `InvalidArgument` if the organization has a node but the session uses a different one.
    """
    member = session.wallet.organization
    try:
        return (await session.api.get(endpoints.GATEWAY_KEYS)).service
    except ApiError as error:
        if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            raise
        if (await session.api.get(endpoints.STATUS))["node"] == member:
            if error.status == HTTPStatus.FORBIDDEN:
                raise
            return None
    if any(
        organization.id == member and organization.node
        for organization in await session.api.members()
    ):
        raise InvalidArgument(
            f"the selected node does not belong to {member}",
            why="only the organization's own node knows whether its gateway is using the keys",
            fix="pass your organization's node with --api or --dir",
        )
    return None


async def required_gateway_service(session: Session) -> bytes:
    """Returns the gateway's principal ID. Raises `InvalidArgument` if there is no gateway."""
    service = await gateway_service(session)
    if service is None:
        raise InvalidArgument(f"{session.wallet.organization} does not run a gateway")
    return service


async def _with_accepted_keys(endpoint: Endpoint) -> Endpoint:
    """Finishes an interrupted key rotation. If the wallet's pending keys are already on the ledger,
    saves them as its current keys. Returns `endpoint` with the updated wallet."""
    wallet = endpoint.unlocked.wallet
    for seed in reversed(wallet.pending_signing_seeds):
        trial = _with_wallet(endpoint, msgspec.structs.replace(wallet, signing_seed=seed))
        try:
            async with trial.connect() as (api, _):
                entry = await api.principal(wallet.principal)
        except ApiError as error:
            if error.code != "auth.not_verified":
                raise
        else:
            return _with_wallet(
                endpoint, _update(endpoint.unlocked, partial(activate_pending_keys, entry=entry))
            )
    return endpoint


def _with_wallet(endpoint: Endpoint, wallet: Wallet) -> Endpoint:
    return dataclasses.replace(
        endpoint, unlocked=dataclasses.replace(endpoint.unlocked, wallet=wallet)
    )


def _update(unlocked: UnlockedWallet, change: Callable[[Wallet], Wallet]) -> Wallet:
    return update_wallet(unlocked.path, unlocked.passphrase, os.urandom, change)
