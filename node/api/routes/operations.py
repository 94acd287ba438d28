"""Routes about the node itself: status, health, metrics, API description, sign-in and fault
injection."""

from typing import Annotated, Any, Final

import msgspec
from aiohttp import web
from msgspec import Meta
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from chain.codec import Record
from chain.document import from_document
from chain.peers import REPLICAS_MAX, replica_of
from chain.validators import VALIDATORS_MAX
from client import endpoints
from client.models.node import (
    Activity,
    ChainTime,
    ConflictingVote,
    Equivocation,
    EvidenceList,
    NodeStatus,
    PeerList,
    ReadinessStatements,
)
from client.wire import ASSERTION_TYPE, DISCOVERY_PATH, OWN_AUDIENCE, TOKEN_PATH
from consensus.evidence import VerifiedEvidence
from node.api.auth.access import ANY_TOKEN, PUBLIC, Scope, scoped
from node.api.auth.apps import APP_GRANT_TYPES, AUTHORIZE_PATH, CONTEXT_SCOPES, IssuedToken
from node.api.auth.assertions import ALGORITHMS
from node.api.auth.authentication import sign_in
from node.api.auth.fhir_scopes import FHIR_SCOPES
from node.api.routes.blocks import tip_header
from node.api.server.bodies import FORM, read_document
from node.api.server.calls import CHAIN_BYTES, JSON, Call
from node.api.server.lost_response import LOST_RESPONSE
from node.api.server.openapi import PAGE_POLICY
from node.api.server.paging import or_404
from node.api.server.parameters import choice, identifier, named
from node.api.server.problems import Problem
from node.api.server.routing import OBJECT, TEXT, Media, Router, responds_as, responds_with
from node.blocks.authentication import signing_payload
from p2p.faults import LinkFault

ROUTES: Final = Router()
_OPERATE: Final = scoped(Scope.NODE_OPERATE)
_STATUS: Final = scoped(Scope.LEDGER_COMMON, Scope.NODE_OPERATE)
_RETRY_SOON: Final = {"Retry-After": "1"}
_TOKEN: Final = responds_as(JSON, IssuedToken, "An access token")
_TOKEN_FORM: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {
        "grant_type": {"enum": ["client_credentials", *APP_GRANT_TYPES]},
        "client_assertion_type": {"const": ASSERTION_TYPE},
        "client_assertion": TEXT,
        "scope": TEXT,
        **dict.fromkeys(("client_id", "code", "code_verifier", "redirect_uri"), TEXT),
        "refresh_token": TEXT,
    },
    "required": ["grant_type"],
}
_FOR_APPS: Final = {
    "grant_types_supported": APP_GRANT_TYPES,
    "response_types_supported": ("code",),
    "code_challenge_methods_supported": ("S256",),
    "scopes_supported": (*CONTEXT_SCOPES, "patient/*.read", "patient/*.rs"),
    "capabilities": (
        *("launch-standalone", "client-public", "context-standalone-patient"),
        *("permission-patient", "permission-offline", "authorize-post"),
    ),
}
"""The fields that a node with a gateway adds to its SMART configuration."""


class NodeFaults(Record, frozen=True):
    """The faults of a development node. Links that are not listed have none. If `lose_response` is
    true, the next successful write gets no response, and if it is null, that stays as it is."""

    links: Annotated[tuple[LinkFault, ...], Meta(max_length=VALIDATORS_MAX * (1 + REPLICAS_MAX))]
    lose_response: bool | None


class PendingFaults(Record, frozen=True):
    """The faults of a development node that end once they have struck."""

    lose_response: bool


@ROUTES.get(endpoints.STATUS, _STATUS)
async def get_status(call: Call) -> NodeStatus:
    """Returns the node's status."""
    return call.backend.status()


@ROUTES.get(endpoints.TIME, ANY_TOKEN)
async def get_time(call: Call) -> ChainTime:
    """Returns the height and timestamp of the latest block, on which a client can base a new
    transaction's validity period."""
    header = tip_header(call.backend.store)
    return ChainTime(header.height, header.timestamp_ms)


@ROUTES.get(endpoints.CONSENSUS, _OPERATE)
async def get_consensus(call: Call) -> dict[str, Any]:
    """Returns the consensus state, including which votes are missing and why.

    `height` is the latest block and `next_height` the one being decided. Each of the `validators`
    has its latest `height` and its last `vote`. A validator's `hears` lists the validators to which
    it reports a direct connection, and is null while it is unreachable. Its `prepared_view` is the
    highest view in which it is known to have prepared the next block. `explanation` has sentences
    in English, and `statements` has each one's `code` and `values` for translation. `reasons` lists
    why this node is not ready.
    """
    return call.backend.consensus()


@ROUTES.get(endpoints.PEERS, _OPERATE)
async def get_peers(call: Call) -> PeerList:
    """Lists the node's connections to other members."""
    return {"peers": call.backend.peers()}


@ROUTES.get(endpoints.ACTIVITY, _OPERATE)
async def get_activity(call: Call) -> Activity:
    """Returns the node's throughput, commit latency and mempool size over the last 15 minutes.

    The node takes a sample about every five seconds, and loses all samples when it restarts.
    """
    return Activity(call.backend.activity())


@ROUTES.get(endpoints.EVIDENCE, _OPERATE)
async def list_evidence(call: Call) -> EvidenceList:
    """Lists the evidence of equivocation: pairs of conflicting votes signed by one member."""
    genesis_hash = call.backend.genesis.hash
    return EvidenceList(
        tuple(_evidence(verified, genesis_hash) for verified in call.backend.list_evidence())
    )


def _evidence(verified: VerifiedEvidence, genesis_hash: bytes) -> Equivocation:
    first = verified.evidence.first
    votes = tuple(
        ConflictingVote(
            signed.message.block_hash,
            signing_payload(signed.message, genesis_hash),
            signed.signature,
        )
        for signed in (first, verified.evidence.second)
    )
    message = first.message
    kind = str(message.__struct_config__.tag)
    return Equivocation(first.sender, kind, message.height, message.view, verified.key, votes)


@ROUTES.get(endpoints.READINESS, _STATUS, problems=(503,))
async def get_readiness(call: Call) -> ReadinessStatements:
    """Returns the node's signed statements that it is ready to vote."""
    return ReadinessStatements(call.backend.readiness())


@ROUTES.route("GET /healthz", PUBLIC, responds_with(OBJECT))
async def is_alive(call: Call) -> web.Response:
    """Checks that the process is running."""
    return call.reply({"status": "ok"})


@ROUTES.route("GET /readyz", PUBLIC, responds_with(OBJECT), problems=(503,))
async def is_ready(call: Call) -> web.Response:
    """Checks that the node is ready to serve, and lists the reasons if it is not."""
    if reasons := call.backend.reasons():
        extra = {"reasons": [reason.document() for reason in reasons]}
        cause, fix = reasons[0].cause, reasons[0].fix
        raise Problem(503, "node.not_ready", cause, fix=fix, headers=_RETRY_SOON, extra=extra)
    return call.reply({"status": "ready"})


@ROUTES.route("GET /metrics", _OPERATE, responds_as("text/plain", TEXT, "The metrics"))
async def get_metrics(call: Call) -> web.Response:
    """Returns metrics in the Prometheus text format."""
    body = await call.backend.in_thread(lambda: generate_latest(call.backend.registry))
    return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})


@ROUTES.route("GET /openapi.json", PUBLIC, responds_as(JSON, OBJECT, "OpenAPI 3.1"))
async def get_description(call: Call) -> web.Response:
    """Returns the OpenAPI document of this API."""
    return web.Response(body=await call.backend.in_thread(call.api.openapi), content_type=JSON)


@ROUTES.route("GET /docs", PUBLIC, responds_as("text/html", TEXT, "The API reference"))
async def read_description(call: Call) -> web.Response:
    """Returns the API reference as a web page."""
    headers = {"Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": PAGE_POLICY}
    return web.Response(body=await call.backend.in_thread(call.api.docs), headers=headers)


@ROUTES.route(f"GET {DISCOVERY_PATH}", PUBLIC, responds_as(JSON, OBJECT, "The configuration"))
async def get_smart_configuration(call: Call) -> web.Response:
    """Returns the token endpoint and the supported scopes (SMART App Launch 2.2)."""
    configuration: dict[str, Any] = {
        "token_endpoint": call.api.token_endpoint(call.request),
        "grant_types_supported": ["client_credentials"],
        "token_endpoint_auth_methods_supported": ["private_key_jwt"],
        "token_endpoint_auth_signing_alg_values_supported": list(ALGORITHMS),
        "scopes_supported": sorted(scope.value for scope in (*Scope, *FHIR_SCOPES)),
        "capabilities": ["client-confidential-asymmetric", "permission-v1", "permission-v2"],
    }
    if call.api.other_replicas() is not None:
        configuration[OWN_AUDIENCE] = call.api.own_audience(call.request)
    if call.api.apps is not None:
        configuration["authorization_endpoint"] = call.api.base_url(call.request) + AUTHORIZE_PATH
        for name, values in _FOR_APPS.items():
            configuration[name] = [*configuration.get(name, ()), *values]
    return web.Response(body=msgspec.json.encode(configuration), content_type=JSON)


@ROUTES.route(
    f"POST {TOKEN_PATH}", PUBLIC, _TOKEN, body=(Media(FORM, _TOKEN_FORM),), problems=(401, 503)
)
async def get_token(call: Call) -> web.Response:
    """Exchanges a JWT, or an app's authorization code or refresh token, for an access token."""
    return await sign_in(call)


@ROUTES.route(
    f"POST {TOKEN_PATH}/{{chain}}/{{member}}",
    PUBLIC,
    _TOKEN,
    identifier("chain", CHAIN_BYTES, "the first bytes of the genesis hash"),
    named("member", str, "the member that runs the node", "path"),
    body=(Media(FORM, _TOKEN_FORM),),
    problems=(401, 503),
)
async def get_token_of_member(call: Call) -> web.Response:
    """Issues an access token, at a path that identifies the network and this node's member.

    A node without a public URL advertises this path, so that an assertion meant for that node
    cannot be replayed at another node with the same local address.
    """
    return await sign_in(call)


@ROUTES.post_unread(
    endpoints.REINDEX,
    _OPERATE,
    choice("wait", ("done", "started"), "done", "when to respond"),
    problems=(404,),
)
async def reindex_gateway(call: Call) -> dict[str, Any]:
    """Rebuilds the gateway's indexes from the chain, or joins the rebuild that is running.

    The rebuild continues if the caller hangs up. `gateway.rebuild` in the status has its progress.
    """
    reindex = or_404(call.api.reindex, "gateway", "path")
    return dict(await reindex(wait=call.arguments["wait"] == "done"))


@ROUTES.route("GET /v1/dev/faults", _OPERATE, responds_with(PendingFaults), development=True)
async def get_faults(call: Call) -> web.Response:
    """Returns whether the response to the next successful write will be lost."""
    return call.reply(PendingFaults(LOST_RESPONSE.is_pending))


@ROUTES.route(
    "PUT /v1/dev/faults",
    _OPERATE,
    responds_with(NodeFaults),
    body=(Media(JSON, NodeFaults),),
    problems=(404, 422),
    development=True,
)
async def set_faults(call: Call) -> web.Response:
    """Replaces the node's simulated faults."""
    faults = from_document(NodeFaults, await read_document(call.request))
    _check_peers(call, faults.links)
    or_404(call.api.network, "peer network", "path").set_faults(faults.links)
    if faults.lose_response is not None:
        LOST_RESPONSE.is_pending = faults.lose_response
    return call.reply(faults)


def _check_peers(call: Call, links: tuple[LinkFault, ...]) -> None:
    peers = {peer["member"] for peer in call.backend.peers()}
    for index, link in enumerate(links):
        # Another member's replica is a peer only while it is connected.
        if link.member not in peers and replica_of(link.member) == 0:
            raise Problem(422, "links.no_peer", "no peer has this name", field=f"links[{index}]")
