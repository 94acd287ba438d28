"""Routes for listing, adding and removing the member's replicas."""

from typing import Final

from chain.transport import check_address
from client import endpoints
from client.models.node import NewReplica, RemovedReplica, ReplicaList
from gateway.http.app_keys import REPLICAS
from gateway.http.keys import require_administrator
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.routing import Router

_OPERATE: Final = scoped(Scope.NODE_OPERATE)
REPLICA_ROUTES: Final = Router()


@REPLICA_ROUTES.get(endpoints.REPLICAS, _OPERATE)
async def list_replicas(call: Call) -> ReplicaList:
    """Lists the member's own node and its replicas, as this one sees them."""
    return _replicas(call)


@REPLICA_ROUTES.post(endpoints.ADD_REPLICA, _OPERATE, problems=(409,))
async def add_replica(call: Call, new: NewReplica) -> ReplicaList:
    """Lists a replica or changes its address (administrators only).

    Also stores on the chain, encrypted, the gateway's data that a replica could not derive.
    """
    require_administrator(call, "add a replica")
    check_address(new.address, "address")
    await call.request.app[REPLICAS].listing.add(new.number, new.address)
    return _replicas(call)


@REPLICA_ROUTES.post(endpoints.REMOVE_REPLICA, _OPERATE, problems=(409,))
async def remove_replica(call: Call, removed: RemovedReplica) -> ReplicaList:
    """Takes a destroyed replica off the list (administrators only).

    The member then attests erasures without waiting for it.
    """
    require_administrator(call, "remove a replica")
    await call.request.app[REPLICAS].listing.remove(removed.number)
    return _replicas(call)


def _replicas(call: Call) -> ReplicaList:
    return {"replicas": call.request.app[REPLICAS].overview.statuses()}
