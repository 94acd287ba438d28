"""State proofs can be verified with the genesis file alone, whichever node they come from."""

import copy
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from aiohttp import web

from chain.certificate import Certificate
from chain.document import to_document
from chain.history import HistoryProof
from chain.lineage import Checkpoint, LineageStep
from chain.merkle import MerkleTree
from chain.validators import ValidatorSet
from client.api import Client, connect
from client.errors import ApiError
from client.verifier import NotVerified
from client.wire import to_base64url
from storage.memory import MemoryKeyValues
from storage.state import StateTree
from tests.chain.harness import NAMES, Harness
from tests.client.harness import Node

KEY, VALUE = b"a key", b"its value"


class StateProofs:
    """A node's proofs for `KEY` at height 7, on a chain whose fourth member left after block 3."""

    def __init__(self) -> None:
        self.harness = Harness()
        self.three = ValidatorSet(self.harness.genesis.validators.validators[:3])
        self.tree = StateTree(MemoryKeyValues())
        staged = self.tree.stage({KEY: VALUE} | {b"key %d" % i: b"%d" % i for i in range(200)})
        self.tree.apply(staged, self.tree.step(0, staged))

    def lineage(self) -> tuple[LineageStep, ...]:
        change = self.harness.header(3, self.harness.genesis.validators, self.three)
        return (LineageStep(change, self.harness.certify(change), self.three.encode()),)

    def proof(self, key: bytes) -> Any:
        return self.tree.prove(key)

    def document(
        self,
        key: bytes = KEY,
        value: bytes | None = VALUE,
        *,
        root: bytes | None = None,
        signers: tuple[str, ...] = NAMES[:3],
        lineage: tuple[LineageStep, ...] | None = None,
        **fields: bytes,
    ) -> dict[str, Any]:
        root = self.tree.root if root is None else root
        header = self.harness.header(7, self.three, self.three, state_root=root, **fields)
        certificate: Certificate = self.harness.certify(header, signers)
        return {
            "key": key.hex(),
            "value": None if value is None else to_base64url(value),
            "header": to_document(header),
            "proof": to_document(self.proof(key)),
            "certificate": to_document(certificate),
            "lineage": [
                to_document(each) for each in (self.lineage() if lineage is None else lineage)
            ],
        }


@pytest.fixture(scope="module")
def proofs() -> StateProofs:
    return StateProofs()


@pytest.fixture
async def node(ledger: Any) -> AsyncIterator[Node]:
    node = Node(ledger)
    async with node.serving():
        yield node


@pytest.fixture
async def api(node: Node) -> AsyncIterator[Client]:
    async with connect(node.base) as api:
        yield api


def saying(node: Node, document: Any) -> None:
    node.interruptions.append(lambda request: web.json_response(document))


async def raised(node: Node, api: Client, proofs: StateProofs, document: Any) -> str:
    saying(node, document)
    with pytest.raises(NotVerified) as caught:
        await api.state(KEY, proofs.harness.genesis)
    assert caught.value.fix
    return caught.value.code


async def test_presence_and_absence_are_proven(
    node: Node, api: Client, proofs: StateProofs
) -> None:
    saying(node, proofs.document())
    found = await api.state(KEY, proofs.harness.genesis)
    assert (found.value, found.header.height) == (VALUE, 7)
    saying(node, proofs.document(b"nothing", None))
    assert (await api.state(b"nothing", proofs.harness.genesis)).value is None
    assert node.requests[-1] == f"GET /v1/state/{b'nothing'.hex()}?proof=1"


async def test_rejects_forged_value_or_absence(
    node: Node, api: Client, proofs: StateProofs
) -> None:
    for value in (b"another", b"", None):
        code = await raised(node, api, proofs, proofs.document(value=value))
        assert code == "state_proof.other_value"


async def test_rejects_proof_of_another_key(node: Node, api: Client, proofs: StateProofs) -> None:
    for number in range(40):
        other = b"key %d" % number
        code = await raised(node, api, proofs, proofs.document(other, b"%d" % number))
        assert code.startswith("state_proof.")


async def test_rejects_root_without_a_quorum(node: Node, api: Client, proofs: StateProofs) -> None:
    document = proofs.document()
    document["header"] = proofs.document(root=bytes(32))["header"]
    assert await raised(node, api, proofs, document) == "lineage.other_block"
    few = proofs.document(signers=NAMES[:1])
    assert await raised(node, api, proofs, few) == "certificate.no_quorum"
    left = proofs.document(signers=(NAMES[0], NAMES[1], NAMES[3]))
    assert await raised(node, api, proofs, left) == "certificate.unknown_validator"


async def test_rejects_validators_without_lineage(
    node: Node, api: Client, proofs: StateProofs
) -> None:
    code = await raised(node, api, proofs, proofs.document(lineage=()))
    assert code == "lineage.other_validators"
    (step,) = proofs.lineage()
    forged = LineageStep(
        step.header, proofs.harness.certify(step.header, NAMES[:2]), step.validators
    )
    code = await raised(node, api, proofs, proofs.document(lineage=(forged,)))
    assert code == "certificate.no_quorum"
    other = proofs.harness.genesis.validators.encode()
    swapped = LineageStep(step.header, step.certificate, other)
    code = await raised(node, api, proofs, proofs.document(lineage=(swapped,)))
    assert code == "lineage.validators"


async def test_rejects_proof_from_another_network(node: Node, api: Client) -> None:
    elsewhere = StateProofs()
    saying(node, elsewhere.document())
    harness = Harness()
    harness.genesis = type(harness.genesis)(
        "net", 1_001, harness.genesis.parameters, harness.members(), NAMES[0]
    )
    with pytest.raises(NotVerified) as caught:
        await api.state(KEY, harness.genesis)
    assert caught.value.code == "certificate.wrong_signature"


async def test_nothing_is_proven_before_the_first_block(
    node: Node, api: Client, proofs: StateProofs
) -> None:
    document = proofs.document() | {"certificate": None}
    assert await raised(node, api, proofs, document) == "state_proof.no_certificate"


def leaf_paths(document: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yields the paths of all strings and numbers."""
    if isinstance(document, dict | list):
        items = document.items() if isinstance(document, dict) else enumerate(document)
        for name, each in items:
            yield from leaf_paths(each, (*path, name))
    elif document is not None:
        yield path


async def test_rejects_any_altered_field_of_the_response(
    node: Node, api: Client, proofs: StateProofs
) -> None:
    honest = proofs.document()
    places = [path for path in leaf_paths(honest) if path != ("key",)]
    assert len(places) > 30
    for path in places:
        document = copy.deepcopy(honest)
        holder = document
        for name in path[:-1]:
            holder = holder[name]
        old = holder[path[-1]]
        if isinstance(old, int):
            holder[path[-1]] = old + 1
        else:
            holder[path[-1]] = ("B" if old[:1] != "B" else "C") + old[1:] if old else "AAAA"
        saying(node, document)
        with pytest.raises((NotVerified, ApiError)):
            await api.state(KEY, proofs.harness.genesis)


@pytest.mark.guarantee("G8")
@pytest.mark.parametrize(
    ("height", "changes", "code"),
    [(5, False, None), (5, True, "checkpoint.contradicted"), (9, False, "checkpoint.later")],
)
async def test_state_proof_must_continue_from_the_checkpoint(
    node: Node, api: Client, proofs: StateProofs, *, height: int, changes: bool, code: str | None
) -> None:
    harness, three = proofs.harness, proofs.three
    following = harness.genesis.validators if changes else three
    header = harness.header(height, three, following)
    checkpoint = Checkpoint(harness.genesis.hash, header, harness.certify(header), proofs.lineage())
    checkpoint.verify(harness.genesis)
    tree = MerkleTree([header.hash] * 7)
    saying(node, proofs.document(history_root=tree.root))
    if code is None:
        saying(node, to_document(HistoryProof(height, header.hash, 7, tree.path(height))))
        assert (await api.state(KEY, harness.genesis, checkpoint)).value == VALUE
        fork = MerkleTree([bytes(32)] * 7)
        saying(node, proofs.document(history_root=fork.root))
        saying(node, to_document(HistoryProof(height, bytes(32), 7, fork.path(height))))
        with pytest.raises(NotVerified, match=r"checkpoint\.contradicted"):
            await api.state(KEY, harness.genesis, checkpoint)
    else:
        with pytest.raises(NotVerified, match=code):
            await api.state(KEY, harness.genesis, checkpoint)


async def test_responses_with_a_lineage_may_exceed_the_usual_size_limit(
    node: Node, api: Client, proofs: StateProofs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("client.transport.RESPONSE_BYTES_MAX", 10)
    saying(node, proofs.document())
    assert (await api.state(KEY, proofs.harness.genesis)).value == VALUE
    position = {"id": "00" * 32, "height": 1, "index": 0, "result": {"code": "ok", "field": ""}}
    for _ in range(2):
        saying(node, position | {"receipt": to_base64url(b"receipt")})
    assert await api.receipt(bytes(32)) == (await api.submit(b"raw")).receipt == b"receipt"
