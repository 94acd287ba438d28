"""A test consortium of two hospitals and a wholesaler, with an in-memory ledger and a fake node.

The node commits one block per transaction, using the real ledger rules.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import jwt
from aiohttp import web
from aiohttp.test_utils import TestServer
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from chain.block import Header, Result
from chain.codec import Record
from chain.document import to_document
from chain.genesis import TESTNET_PARAMETERS, Genesis, Member, NodeEntry, Parameters
from chain.keys import SigningKey, verify, without_suite
from chain.ownership import is_hash_of
from chain.transaction import by_hash, signing_payload
from chain.transport import transport_certificate
from client.builder import Network
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.models.blocks import StateEntry
from client.models.patients import Grantee, ListedConsent, Reader, RecordPreview
from client.wallets.encrypted_file import KdfLimits
from client.wallets.wallet import Wallet, card, new_wallet
from client.wire import DISCOVERY_PATH, SUBMISSION, to_base64url
from ledger import queries
from ledger.access import patient_queries
from ledger.execute import BlockContext, execute
from ledger.genesis import genesis_writes
from ledger.ownership import check_ownership
from ledger.prepare import check_embedded_signatures, prepare
from ledger.schema.consent import CONSENT
from ledger.schema.record import RECORD, CategoryEntry
from ledger.state import decoded
from tests.ledger.harness import DictState

FAST = KdfLimits(1, 8_192)
NOW_MS = 1_800_000_000_000
VALID_UNTIL_MS = NOW_MS + 60_000
HEADER = Header("net", 1, bytes(32), NOW_MS, "hospital-a", *[bytes(32)] * 6)
GRANTEE = Grantee("hospital-b", "Hospital B", None, None, False)
ROLES = (("hospital-a", "hospital"), ("hospital-b", "hospital"), ("wholesaler", "wholesaler"))


@dataclass(frozen=True)
class Consortium:
    """The genesis and each member's service wallet, which has the organization's key."""

    wallets: dict[str, Wallet]
    genesis: Genesis

    @property
    def network(self) -> Network:
        return Network(self.genesis.chain_id, self.genesis.hash)

    @property
    def members(self) -> tuple[Member, ...]:
        return self.genesis.members


def found_consortium(random: Random) -> Consortium:
    wallets, members = {}, []
    for index, (name, role) in enumerate(ROLES):
        key = new_private_key(random)
        service = new_wallet("service", name, random, organization_keys=(key,))
        administrator = new_wallet("administrator", name, random)
        wallets[name] = service
        members.append(_member(name, role, key, [service, administrator], bytes([index + 1]) * 32))
    return Consortium(
        wallets,
        Genesis(
            "net",
            1_000,
            Parameters(rules_version=3, **TESTNET_PARAMETERS),
            tuple(members),
            "hospital-a",
        ),
    )


def _member(name: str, role: str, key: PrivateKey, wallets: list[Wallet], seed: bytes) -> Member:
    node = NodeEntry(
        SigningKey(seed).public, transport_certificate(SigningKey(seed)), ("127.0.0.1:1",)
    )
    cards = tuple(card(each) for each in wallets)
    prefixes = ("9521141",) if name == "hospital-a" else ()
    return Member(name, name.title(), role, key.public, cards, node, prefixes)  # type: ignore[arg-type]


class Ledger(DictState):
    """An in-memory state and attachment store that applies the real ledger rules."""

    def __init__(self, genesis: Genesis) -> None:
        super().__init__(genesis_writes(genesis))
        self.genesis = genesis
        self.attachments: dict[bytes, bytes] = {}
        self.committed: dict[bytes, tuple[int, Result]] = {}
        self.now_ms = NOW_MS
        self.tip_ms = NOW_MS

    def commit(self, raw: bytes, attachments: tuple[bytes, ...]) -> Result:
        """Verifies every signature and attachment as a node does, then executes a block."""
        prepared = prepare(raw, queries.parameters(self))
        if prepared.id in self.committed:
            return self.committed[prepared.id][1]
        transaction = prepared.transaction
        check_embedded_signatures(prepared, self.genesis.hash)
        covered = signing_payload(prepared.signed, self.genesis.hash)
        keys = queries.sender_keys(self, transaction.sender, self.now_ms)
        assert any(verify(key, prepared.signature, covered) for key in keys)
        check_ownership(decoded(self), prepared)
        self.attachments |= by_hash(transaction, attachments)
        for each in transaction.attachments:
            assert len(self.attachments[each.hash]) == each.size
        height = len(self.committed) + 1
        execution = execute(self, BlockContext(height, self.now_ms), [prepared])
        self.apply(execution.writes)
        self.committed[prepared.id] = (height, execution.results[0])
        return execution.results[0]


Interruption = Callable[[web.Request], web.StreamResponse | None]


@dataclass
class Node:
    """A fake node that serves a ledger under `/v1`. Each of the `interruptions` replaces the
    response to one request, in order."""

    ledger: Ledger
    requests: list[str] = field(default_factory=list)
    bodies: list[bytes] = field(default_factory=list)
    interruptions: list[Interruption] = field(default_factory=list)
    silence: asyncio.Event | None = None
    """If set, requests after the interruptions hang until this event fires."""
    page_max: int = 200
    token_life_s: int = 300
    tokens: dict[str, bytes] = field(default_factory=dict)
    seen_jti: set[str] = field(default_factory=set)
    now_s: int | None = None
    """The clock for verifying assertions; the wall clock if None."""
    base: str = ""
    token_endpoint: str = ""

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[str]:
        app = web.Application(client_max_size=8 << 20)
        app.router.add_route("*", "/{path:.*}", self._answer)
        server = TestServer(app, skip_url_asserts=True)
        await server.start_server()
        self.base = f"http://127.0.0.1:{server.port}"
        self.token_endpoint = f"{self.base}/auth/token/net/hospital-a"
        try:
            yield self.base
        finally:
            await server.close()

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        if request.path == DISCOVERY_PATH:  # Every client sends this first, so it is not recorded.
            return web.json_response({"token_endpoint": self.token_endpoint})
        self.requests.append(f"{request.method} {request.path_qs}")
        self.bodies.append(await request.read())
        if request.path == "/auth/token":
            return self._sign_in(await request.post())
        if self.interruptions:
            instead = self.interruptions.pop(0)(request)
            if instead is not None:
                return instead
        elif self.silence is not None:
            await self.silence.wait()
        if request.headers.get("Authorization", "").removeprefix("Bearer ") not in self.tokens:
            return problem(401, "auth.no_token")
        return self._route(request, request.path.removeprefix("/v1/").split("/"))

    def _sign_in(self, form: Any) -> web.StreamResponse:
        assert form["grant_type"] == "client_credentials"
        assertion = form["client_assertion"]
        unverified = jwt.decode(assertion, options={"verify_signature": False})
        keys = queries.sender_keys(self.ledger, bytes.fromhex(unverified["iss"]), NOW_MS)
        if not keys:
            return problem(401, "auth.not_verified")
        claims = jwt.decode(
            assertion,
            jwt.Key.load(Ed25519PublicKey.from_public_bytes(without_suite(keys[-1])), "EdDSA"),
            audience=self.token_endpoint,
            options={
                "require": ["exp", "jti", "iss", "sub"],
                "verify_iat": self.now_s is None,
                "verify_exp": self.now_s is None,
            },
        )
        assert claims["iss"] == claims["sub"]
        assert 0 < claims["exp"] - claims["iat"] <= 300
        assert self.now_s is None or claims["iat"] <= self.now_s < claims["exp"]
        assert claims["jti"] not in self.seen_jti
        self.seen_jti.add(claims["jti"])
        token = f"token-{len(self.seen_jti)}"
        self.tokens[token] = bytes.fromhex(claims["iss"])
        answer = {"access_token": token, "token_type": "bearer", "scope": ""}
        return web.json_response(answer | {"expires_in": self.token_life_s})

    def _route(self, request: web.Request, parts: list[str]) -> web.StreamResponse:  # noqa: C901, PLR0911, PLR0912 - one visible table
        match request.method, parts:
            case "GET", ["status"]:
                ledger = self.ledger
                return web.json_response(
                    {
                        "chain_id": ledger.genesis.chain_id,
                        "genesis_hash": ledger.genesis.hash.hex(),
                    }
                )
            case "GET", ["time"]:
                return web.json_response({"height": 1, "timestamp_ms": self.ledger.tip_ms})
            case "POST", ["transactions"]:
                return self._submit(self.bodies[-1])
            case "GET", ["transactions", text]:
                return self._transaction(bytes.fromhex(text))
            case "GET", ["receipts", text]:
                return web.json_response({"id": text, "receipt": to_base64url(b"receipt")})
            case "PUT", ["attachments", text]:
                assert is_hash_of(bytes.fromhex(text), self.bodies[-1])
                self.ledger.attachments[bytes.fromhex(text)] = self.bodies[-1]
                return web.json_response({"hash": text, "size": len(self.bodies[-1])}, status=201)
            case "GET", ["attachments", text]:
                found = self.ledger.attachments.get(bytes.fromhex(text))
                return (
                    problem(404, "attachment.unknown")
                    if found is None
                    else web.Response(body=found)
                )
            case "GET", ["patients", text, "records"]:
                return self._records(bytes.fromhex(text), request)
            case "GET", ["patients", owner, "categories", category, author]:
                names = [bytes.fromhex(each) for each in (owner, category, author)]
                entry = self._epoch(names, request.query.get("epoch"))
                place = {"owner": owner, "category": category, "author": author}
                return documented(entry, "entry", place)
            case "GET", ["patients", text, "categories"]:
                found = queries.categories_of(self.ledger, bytes.fromhex(text), 200)
                names = ("category", "author", "entry")
                return listing([{"owner": text} | named(names, each) for each in found])
            case "GET", ["patients", text, "consents"]:
                found = CONSENT.page(self.ledger, bytes.fromhex(text), 200)
                return listing(
                    [
                        to_document(ListedConsent(key, GRANTEE, it, (), "active", key[:32]))
                        for key, it in found
                    ]
                )
            case "GET", ["patients", text, "key-grants"]:
                found = patient_queries.key_grants_of(self.ledger, bytes.fromhex(text), 200)
                names = ("category", "author", "epoch", "reader", "grant")
                return listing([named(names, each) for each in found])
            case "GET", ["state", text]:
                raw = self.ledger.entries.get(bytes.fromhex(text))
                if raw is None:
                    return problem(404, "key.unknown")
                return web.json_response(
                    to_document(StateEntry(bytes.fromhex(text), raw, HEADER, None, None, None))
                )
            case "GET", ["records", text]:
                entry = queries.record(self.ledger, bytes.fromhex(text))
                return documented(entry, "record", {"id": text})
            case "GET", ["records", text, "versions"]:
                return self._versions(text, request)
            case "GET", ["members"]:
                entries = [to_document(each) for each in queries.members(self.ledger)]
                return web.json_response({"members": entries, "suspended": [], "validators": []})
            case "GET", ["principals", text]:
                entry = queries.principal(self.ledger, bytes.fromhex(text))
                details = {"id": text, "card_code": None, "governors": [text], "card": text}
                return documented(entry, "principal", details)
            case _:
                return problem(404, "http.no_such_path")

    def _epoch(self, name: list[bytes], epoch: str | None) -> CategoryEntry | None:
        owner, category, author = name
        if epoch is None:
            return queries.category(self.ledger, owner, category, author)
        found = patient_queries.epoch(self.ledger, owner, category, author, int(epoch))
        return None if found is None else CategoryEntry(int(epoch), found.seals, found.opened_by)

    def _submit(self, body: bytes) -> web.StreamResponse:
        submission = SUBMISSION.decode(body)
        self.ledger.commit(submission.transaction, submission.attachments)
        return self._transaction(
            prepare(submission.transaction, Parameters(rules_version=3)).id,
            receipt=to_base64url(b"receipt"),
        )

    def _transaction(self, transaction_id: bytes, **more: str) -> web.StreamResponse:
        found = self.ledger.committed.get(transaction_id)
        document: dict[str, Any] = {"id": transaction_id.hex(), "status": "unknown"}
        if found is not None:
            height, result = found
            document |= {"status": "committed", "height": height, "index": 0}
            document |= {"result": to_document(result)} | more
        return web.json_response(document)

    def _records(self, owner: bytes, request: web.Request) -> web.StreamResponse:
        limit = min(int(request.query["limit"]), self.page_max)
        after = bytes.fromhex(request.query.get("after", ""))
        found = RECORD.page(self.ledger, owner, limit + 1, after)
        writer = Reader("service", None, None)
        page = [
            to_document(RecordPreview(*each, False, None, None, writer)) for each in found[:limit]
        ]
        following = page[-1]["id"] if len(found) > limit else None
        return web.json_response({"items": page, "next": following})

    def _versions(self, text: str, request: web.Request) -> web.StreamResponse:
        limit = min(int(request.query["limit"]), self.page_max)
        after = int(request.query.get("after", "0"))
        found = queries.record_versions(self.ledger, bytes.fromhex(text), limit + 1, after)
        following = found[limit - 1].version if len(found) > limit else None
        versions = [to_document(each) for each in found[:limit]]
        return web.json_response({"items": versions, "next": following})


def named(names: tuple[str, ...], values: Any) -> dict[str, Any]:
    """Converts a row to the JSON of a list item."""
    return {
        name: value.hex() if isinstance(value, bytes) else to_document(value)
        for name, value in zip(names, values, strict=True)
    }


def listing(items: list[dict[str, Any]]) -> web.StreamResponse:
    """Returns a list that fits on one page."""
    return web.json_response({"items": items, "next": None})


def documented(entry: Record | None, name: str, place: dict[str, Any]) -> web.StreamResponse:
    if entry is None:
        return problem(404, f"{name}.unknown")
    return web.json_response(place | {name: to_document(entry)})


def problem(status: int, code: str, **headers: str) -> web.StreamResponse:
    """Returns an error response in a node's format."""
    document = {"type": "about:blank", "title": "T", "status": status, "code": code}
    return web.json_response(
        document | {"detail": "the cause", "field": "body", "fix": "the fix"},
        status=status,
        headers=headers,
        content_type="application/problem+json",
    )
