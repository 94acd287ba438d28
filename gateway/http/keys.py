"""The routes by which an administrator replaces keys. No private key passes through them."""

from collections.abc import Awaitable
from typing import Final

from aiohttp import web

from chain.codec import Record
from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey
from chain.types import PrincipalId
from client.errors import WalletError
from gateway.http.app_key import gateway_of
from gateway.keys.service_keys import KeysDocument, ServiceKeys
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.problems import Problem
from node.api.server.routing import Route, responds_with

_OPERATE: Final = scoped(Scope.NODE_OPERATE)


class StaffName(Record, frozen=True):
    """The name of a principal, from DIR/staff.toml or from the identity provider."""

    id: PrincipalId
    name: str


class StaffNameList(Record, frozen=True):
    """All that the gateway knows."""

    names: tuple[StaffName, ...]


async def keys(call: Call) -> web.Response:
    """Where the gateway's keys stand; the wallet's file is up to date with the answer."""
    service_keys = gateway_of(call).service_keys
    await service_keys.settle()
    return call.reply(await call.backend.in_thread(service_keys.document))


async def prepare_service_keys(call: Call) -> web.Response:
    """New keys for the gateway's service."""
    return await _prepared(call, _for_administrator(call).prepare_service_keys())


async def prepare_organization_key(call: Call) -> web.Response:
    """A new key for the organization."""
    return await _prepared(call, _for_administrator(call).prepare_organization_key())


async def names(call: Call) -> web.Response:
    """Who is behind the ids of the staff."""
    found = await call.backend.in_thread(gateway_of(call).staff_names.current)
    return call.reply(StaffNameList(tuple(StaffName(*each) for each in found.items())))


def _for_administrator(call: Call) -> ServiceKeys:
    """Not for services: whoever has stolen one could fill the wallet with keys."""
    if call.authenticated.kind != "administrator":
        raise Problem(
            403,
            "auth.administrator",
            "only an administrator has the gateway make new keys",
            fix="sign in as an administrator of this organization",
        )
    return gateway_of(call).service_keys


async def _prepared(call: Call, public: Awaitable[Record]) -> web.Response:
    try:
        return call.reply(await public)
    except WalletError as error:
        raise Problem(409, error.code, error.cause, fix=error.fix) from None


KEY_ROUTES: Final = (
    Route(
        "GET",
        "/v1/gateway/keys",
        "getGatewayKeys",
        "Whether the gateway has the keys that the ledger names, and how far a replacement is",
        keys,
        _OPERATE,
        responds_with(KeysDocument),
        problems=(503,),
    ),
    Route(
        "POST",
        "/v1/gateway/keys/service",
        "prepareServiceKeys",
        "Make new keys for the gateway's service, to be named in a key.rotate; for administrators",
        prepare_service_keys,
        _OPERATE,
        responds_with(GenesisPrincipal),
        problems=(409, 503),
    ),
    Route(
        "POST",
        "/v1/gateway/keys/organization",
        "prepareOrganizationKey",
        "Make a new key, to be named in an organization.rekey; for administrators",
        prepare_organization_key,
        _OPERATE,
        responds_with(EncryptionKey),
        problems=(409, 422, 503),
    ),
    Route(
        "GET",
        "/v1/gateway/staff-names",
        "listStaffNames",
        "The names of the organization's staff",
        names,
        _OPERATE,
        responds_with(StaffNameList),
    ),
)
