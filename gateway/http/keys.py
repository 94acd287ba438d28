"""Routes for replacing the gateway's keys. Private keys never pass through them."""

from collections.abc import Awaitable
from typing import Final

from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey
from client import endpoints
from client.errors import WalletError
from client.models.gateway import KeysDocument, StaffName, StaffNameList
from gateway.http.app_keys import CHAIN, SERVICE_KEYS, STAFF_NAMES
from gateway.keys.service_keys import ServiceKeys
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.problems import Problem
from node.api.server.routing import Router

_OPERATE: Final = scoped(Scope.NODE_OPERATE)
KEY_ROUTES: Final = Router()


@KEY_ROUTES.get(endpoints.GATEWAY_KEYS, _OPERATE)
async def get_gateway_keys(call: Call) -> KeysDocument:
    """Returns the status of the gateway's keys and of any key replacement.

    The gateway first switches to any new keys that have been registered on the ledger.
    """
    service_keys = call.request.app[SERVICE_KEYS]
    await service_keys.activate_registered_keys()
    return await call.backend.in_thread(service_keys.document)


@KEY_ROUTES.post_unread(endpoints.NEW_SERVICE_KEYS, _OPERATE, problems=(409,))
async def prepare_service_keys(call: Call) -> GenesisPrincipal:
    """Generates new service keys for a key.rotate action (administrators only)."""
    return await _prepared(_keys_to_replace(call).prepare_service_keys())


@KEY_ROUTES.post_unread(endpoints.NEW_ORGANIZATION_KEY, _OPERATE, problems=(409, 422))
async def prepare_organization_key(call: Call) -> EncryptionKey:
    """Generates a new organization key for an organization.rekey action (administrators only)."""
    keys = _keys_to_replace(call)
    return await _prepared(keys.prepare_organization_key(call.authenticated.principal))


@KEY_ROUTES.get(endpoints.STAFF_NAMES, _OPERATE)
async def list_staff_names(call: Call) -> StaffNameList:
    """Lists the names of this organization's staff, with their principal IDs."""
    found = await call.backend.in_thread(call.request.app[STAFF_NAMES].current)
    return StaffNameList(tuple(StaffName(*pair) for pair in found.items()))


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


async def _prepared[T](public: Awaitable[T]) -> T:
    try:
        return await public
    except WalletError as error:
        raise Problem(409, error.code, error.cause, fix=error.fix) from None
