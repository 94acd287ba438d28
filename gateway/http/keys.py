"""Routes for replacing the gateway's keys. Private keys never pass through them."""

from collections.abc import Awaitable
from typing import Final

from aiohttp import web

from chain.codec import Record
from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey
from chain.types import PrincipalId
from client.errors import WalletError
from gateway.http.app_keys import CHAIN, SERVICE_KEYS, STAFF_NAMES
from gateway.keys.service_keys import KeysDocument, ServiceKeys
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.problems import Problem
from node.api.server.routing import Router, responds_with

_OPERATE: Final = scoped(Scope.NODE_OPERATE)
KEY_ROUTES: Final = Router()


class StaffName(Record, frozen=True):
    """A staff member's name, from the node's `staff.toml` or the identity provider."""

    id: PrincipalId
    name: str


class StaffNameList(Record, frozen=True):
    names: tuple[StaffName, ...]


@KEY_ROUTES.route("GET /v1/gateway/keys", _OPERATE, responds_with(KeysDocument), problems=(503,))
async def get_gateway_keys(call: Call) -> web.Response:
    """Returns the status of the gateway's keys and of any key replacement.

    The gateway first switches to any new keys that have been registered on the ledger.
    """
    service_keys = call.request.app[SERVICE_KEYS]
    await service_keys.activate_registered_keys()
    return call.reply(await call.backend.in_thread(service_keys.document))


@KEY_ROUTES.route(
    "POST /v1/gateway/keys/service", _OPERATE, responds_with(GenesisPrincipal), problems=(409, 503)
)
async def prepare_service_keys(call: Call) -> web.Response:
    """Generates new service keys for a key.rotate action (administrators only)."""
    return await _reply_with_key(call, _keys_to_replace(call).prepare_service_keys())


@KEY_ROUTES.route(
    "POST /v1/gateway/keys/organization",
    _OPERATE,
    responds_with(EncryptionKey),
    problems=(409, 422, 503),
)
async def prepare_organization_key(call: Call) -> web.Response:
    """Generates a new organization key for an organization.rekey action (administrators only)."""
    keys = _keys_to_replace(call)
    return await _reply_with_key(call, keys.prepare_organization_key(call.authenticated.principal))


@KEY_ROUTES.route("GET /v1/gateway/staff-names", _OPERATE, responds_with(StaffNameList))
async def list_staff_names(call: Call) -> web.Response:
    """Lists the names of this organization's staff, with their principal IDs."""
    found = await call.backend.in_thread(call.request.app[STAFF_NAMES].current)
    return call.reply(StaffNameList(tuple(StaffName(*pair) for pair in found.items())))


def require_administrator(call: Call, task: str) -> None:
    """Raises a 403 `Problem` unless the caller is an administrator, as `task` needs."""
    if call.authenticated.kind != "administrator":
        raise Problem(
            403,
            "auth.administrator",
            f"only an administrator can {task}",
            fix="sign in as an administrator of this organization",
        )


def _keys_to_replace(call: Call) -> ServiceKeys:
    """Returns the gateway's `ServiceKeys`, or raises a `Problem` if the caller may not change them.
    A stolen service key must not be able to fill the wallet with new keys."""
    require_administrator(call, "generate new gateway keys")
    if call.request.app[CHAIN].siblings.number != 0:
        raise Problem(
            409,
            "replica.not_first",
            "new keys are generated only on the member's own node, which passes them on",
            fix="run the command with the directory of replica 0",
        )
    return call.request.app[SERVICE_KEYS]


async def _reply_with_key(call: Call, public: Awaitable[Record]) -> web.Response:
    try:
        return call.reply(await public)
    except WalletError as error:
        raise Problem(409, error.code, error.cause, fix=error.fix) from None
