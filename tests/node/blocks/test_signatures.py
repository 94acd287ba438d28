"""Forges each signature in each peer message, one at a time, and checks that none is accepted.

The message is rebuilt for each forgery, so all other signatures are valid, including those that
cover the forged one. A new kind of signature needs an example here.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, get_args

import pytest
from msgspec import inspect, msgpack

from chain.block import Block
from chain.card import sign_card
from chain.certificate import COMMIT, Certificate, Commit, Seal
from chain.codec import Record
from chain.errors import InvalidMessage
from chain.genesis import GenesisPrincipal, Member
from chain.keys import Domain, SigningKey
from chain.ownership import owned
from chain.readiness import Readiness, sign_readiness
from chain.transaction import (
    BODY,
    SIGNED,
    Approval,
    Transaction,
    sign_transaction,
)
from chain.transport import sign_transport_owner
from consensus.evidence import EVIDENCE, Evidence, SignedVote
from consensus.messages import (
    DOMAINS,
    MESSAGE,
    PACKET,
    Message,
    NewView,
    Packet,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    SignedPrepare,
    SignedViewChange,
    Status,
    ViewChange,
)
from ledger.actions import ACTION, Action
from ledger.ids import member_owned, restored_principal
from ledger.schema.consortium import (
    NodeAnnounce,
    OrganizationAdmit,
    OrganizationRestore,
    ProposalOpen,
    ProposalRecount,
    ProposalVote,
)
from node.blocks.authentication import check_prepared, checks
from node.peer_messages import dispatch_frame
from p2p import wire
from p2p.mesh import Channel
from simulator.consortium import administrator_id, node_entry
from tests.fuzz.strategies import all_codecs
from tests.ledger.harness import ENCRYPTION
from tests.node.lone_validator import OTHERS, LoneValidator
from tests.support.signatures import BLANK_SIGNATURE

STRANGER: Final = "e"
"""A member that has a key but is not a validator."""
NOT_FROM_PEERS: Final = {"adopted", "entry", "message", "proposal", "receipt", "vote_record"}
"""Codecs with signatures that peers never send directly: files, receipts, state entries, and
messages (which arrive inside packets)."""


class Forgery:
    """Makes exactly one wrong choice, the `number`-th of all the alternatives passed to
    `choose`."""

    def __init__(self, number: int) -> None:
        self._number = self._left = number
        self.what = ""
        """A description of the wrong choice, or "" once all have been exhausted."""

    def next(self) -> Forgery:
        """Returns the forgery that makes the next wrong choice."""
        return Forgery(self._number + 1)

    def choose[T](self, right: T, wrong: Mapping[str, T]) -> T:
        """Returns `right`, unless this forgery's choice is one of `wrong`."""
        if 0 <= self._left < len(wrong):
            self.what, right = list(wrong.items())[self._left]
        self._left -= len(wrong)
        return right


class ForgingKey(SigningKey):
    """A key that signs correctly except for the one signature that its forgery selects."""

    __slots__ = ("_forgery",)

    def __init__(self, seed: bytes, forgery: Forgery) -> None:
        super().__init__(seed)
        self._forgery = forgery

    def sign(self, genesis_hash: bytes, domain: Domain, canonical: bytes) -> bytes:
        sign, place = super().sign, f"{domain.name}, {len(canonical)} bytes"
        other_domain = next(each for each in Domain if each != domain)
        wrong = {
            f"{place}: all zeros": BLANK_SIGNATURE,
            f"{place}: wrong suite": b"\2" + sign(genesis_hash, domain, canonical)[1:],
            f"{place}: wrong key": SigningKey(bytes(32)).sign(genesis_hash, domain, canonical),
            f"{place}: wrong network": sign(b"n" * 32, domain, canonical),
            f"{place}: wrong domain": sign(genesis_hash, other_domain, canonical),
        }
        for index, changed in enumerate(with_one_change(canonical)):
            wrong[f"{place}: wrong field {index}"] = sign(genesis_hash, domain, changed)
        return self._forgery.choose(sign(genesis_hash, domain, canonical), wrong)


def with_one_change(canonical: bytes) -> Iterator[bytes]:
    """Yields `canonical` with each field, such as height, view or block, changed in turn."""
    version = canonical[: canonical[0] == 1]
    fields = msgpack.decode(canonical[len(version) :])
    for index, value in enumerate(fields):
        changed = value + 1 if isinstance(value, int) else False
        yield version + msgpack.encode([*fields[:index], changed, *fields[index + 1 :]])


class Peers:
    """The other validators, which send messages to `one`."""

    def __init__(self, one: LoneValidator) -> None:
        self.one = one
        self.genesis_hash = one.simulation.genesis.hash
        self.forgery = Forgery(0)
        self.block = one.executed(one.transaction()).block
        self.block_hash = self.block.header.hash

    def key(self, member: str, kind: bytes = b".") -> ForgingKey:
        return ForgingKey(member.encode().ljust(32, kind), self.forgery)

    def sign(self, member: str, message: Message) -> bytes:
        canonical = MESSAGE.encode(message)
        return self.key(member).sign(self.genesis_hash, DOMAINS[type(message)], canonical)

    def quorum(self) -> tuple[str, ...]:
        """Returns the signers of a certificate."""
        *some, last = OTHERS
        wrong = {
            "one fewer than a quorum": (*some,),
            "a duplicate to complete a quorum": (*some, some[-1]),
            "a quorum plus a duplicate": (*some, last, last),
            "a non-validator to complete a quorum": (*some, STRANGER),
        }
        return self.forgery.choose(OTHERS, wrong)

    def _block(self) -> Block:
        """Returns the block to send. A forged one has the right header but the wrong body."""
        other = Block(self.block.header, (*self.block.transactions, self.one.transaction()))
        return self.forgery.choose(self.block, {"other transactions than the header's": other})

    def say(self, member: str, message: Message, *, with_block: bool = False) -> Packet:
        block = self._block() if with_block else None
        packet = Packet(Signed(member, message, self.sign(member, message)), block)
        self.one.node.engine.receive(member, PACKET.encode(packet))
        return packet

    # The most complete example of each kind of message.

    def pre_prepare(self) -> Packet:
        return self.say("a", PrePrepare(1, 0, self.block_hash), with_block=True)

    def prepare(self) -> Packet:
        return self.say("b", Prepare(1, 0, self.block_hash))

    def commit(self) -> Packet:
        return self.say("b", Commit(1, 0, self.block_hash))

    def _asked(self) -> ViewChange:
        vote = Prepare(1, 0, self.block_hash)
        prepares = tuple(SignedPrepare(each, self.sign(each, vote)) for each in self.quorum())
        return ViewChange(1, 1, PreparedCertificate(0, self.block_hash, prepares))

    def view_change(self) -> Packet:
        return self.say("b", self._asked(), with_block=True)

    def view_change_of_nothing_prepared(self) -> Packet:
        return self.say("b", ViewChange(1, 1, None))

    def new_view(self) -> Packet:
        changes = tuple(
            SignedViewChange(each, asked, self.sign(each, asked))
            for each, asked in [(each, self._asked()) for each in self.quorum()]
        )
        proposal = self.sign("b", PrePrepare(1, 1, self.block_hash))
        message = NewView(1, 1, changes, self.block_hash, proposal)
        return self.say("b", message, with_block=True)

    def _certificate(self) -> Certificate:
        word = COMMIT.encode(Commit(1, 0, self.block_hash))
        seals = tuple(
            Seal(each, self.key(each).sign(self.genesis_hash, Domain.COMMIT, word))
            for each in self.quorum()
        )
        return Certificate(1, 0, self.block_hash, seals)

    def status(self) -> Packet:
        return self.say("b", Status(2, 0, "new", self._certificate(), (), 1))

    def decided_block(self) -> Certificate:
        certificate, other = self._certificate(), self.one.executed(self.one.transaction()).block
        block = self.forgery.choose(self._block(), {"a different block": other})
        self.one.send_decided(block, certificate)
        return certificate

    def evidence(self) -> Evidence:
        """Sends evidence against b, relayed by a."""
        votes = [Prepare(1, 0, self.block_hash), Prepare(1, 0, bytes(32))]
        found = Evidence(*(SignedVote("b", each, self.sign("b", each)) for each in votes))
        share = wire.EvidenceShare((EVIDENCE.encode(found),))
        with suppress(InvalidMessage):
            dispatch_frame(self.one.node, "a", Channel.BULK, *wire.encode(share))
        return found

    def transaction(self) -> tuple[Record, ...]:
        """Sends a transaction with a co-signature and every action that contains signatures."""
        consensus_key = self.key("a")
        readiness = Readiness("a", consensus_key.public, 0, self.one.now_ms, 3)
        ready = [sign_readiness(readiness, consensus_key, self.genesis_hash) for _ in range(3)]
        node, transport = node_entry("a", consensus_key.public), self.key("a", b"t")
        founder = self.key("e", b"a")
        staff = (
            GenesisPrincipal(
                member_owned(bytes(16), "e"), "administrator", founder.public, ENCRYPTION
            ),
        )
        card = sign_card(Member("e", "E", "clinic", ENCRYPTION, staff, None), [founder])
        restored = restored_principal(self.genesis_hash, founder.public)
        new_staff = (GenesisPrincipal(restored, "administrator", founder.public, ENCRYPTION),)
        new_card = sign_card(Member("e", "E", "clinic", ENCRYPTION, new_staff, None), [founder])
        actions: tuple[Action, ...] = (
            ProposalOpen(owned(bytes(16), administrator_id("a")), OrganizationAdmit(card)),
            ProposalOpen(
                owned(bytes(16), administrator_id("a")), OrganizationRestore("e", new_card)
            ),
            ProposalRecount(bytes(16), (ready[2],)),
            NodeAnnounce(node, ready[0], sign_transport_owner(transport, self.genesis_hash, "a")),
            ProposalVote(bytes(16), "for", (ready[1],)),
        )
        sender, nonce, encoded = b"a".ljust(16, b"."), bytes(16), tuple(map(ACTION.encode, actions))
        transaction = Transaction(sender, nonce, self.one.now_ms + 60_000, encoded, ())
        approver = self.key("b", b"a")
        signature = approver.sign(self.genesis_hash, Domain.APPROVAL, BODY.encode(transaction))
        approvals = (Approval(b"b".ljust(16, b"."), approver.public, signature),)
        signed = sign_transaction(transaction, self.key("a", b"a"), self.genesis_hash, approvals)
        batch = wire.TransactionBatch((wire.TransactionItem(SIGNED.encode(signed), ()),))
        dispatch_frame(self.one.node, "a", Channel.BULK, *wire.encode(batch))
        return signed, transaction, *actions


EXAMPLES: Final[tuple[Callable[[Peers], Any], ...]] = (
    Peers.pre_prepare,
    Peers.prepare,
    Peers.commit,
    Peers.view_change,
    Peers.view_change_of_nothing_prepared,
    Peers.new_view,
    Peers.status,
    Peers.decided_block,
    Peers.evidence,
    Peers.transaction,
)


def is_accepted(one: LoneValidator) -> object:
    """Returns a snapshot of all the state that peers' messages can change."""
    here = one.node.engine.replica._state
    votes = [
        here.ballots.vote(kind, each) for kind in (Prepare, Commit, ViewChange) for each in OTHERS
    ]
    known = len(one.node.evidence_pool), len(one.node.parts.mempool)
    return here.height, here.proposal, here.certificate, votes, *known


@pytest.mark.parametrize("in_place", [True, False], ids=["inline", "in a thread"])
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example.__name__)
def test_message_with_any_forged_signature_is_ignored(
    example: Callable[[Peers], Any], in_place: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.blocks.engine.INLINE_CHECKS_MAX", 1_000 if in_place else 0)
    with LoneValidator() as one:
        peers, nothing = Peers(one), is_accepted(one)
        example(peers)
        one.settle()
        while wrong := peers.forgery.what:
            assert is_accepted(one) == nothing, wrong
            peers.forgery = peers.forgery.next()
            example(peers)
            one.settle()
        assert is_accepted(one) != nothing, "the unforged message must be accepted"


def test_block_with_any_forged_prepare_is_not_adopted() -> None:
    """After a lost quorum, a recovery statement can carry a block that was only prepared."""
    with LoneValidator() as one:
        peers, other = Peers(one), one.executed(one.transaction()).block
        while True:
            block = peers.forgery.choose(peers._block(), {"a different block": other})
            prepared = peers._asked().prepared
            assert prepared is not None
            arguments = block, prepared, one.node.engine.tip.validators, peers.genesis_hash
            wrong = peers.forgery.what
            if not wrong:
                break
            if wrong != "a quorum plus a duplicate":  # That still proves a quorum.
                with pytest.raises(InvalidMessage):
                    check_prepared(*arguments)
            peers.forgery = peers.forgery.next()
        check_prepared(*arguments)


def signed_in(shape: inspect.Type, place: str = "") -> Iterator[str]:
    """Yields the path of every signature field in the type `shape`."""
    match shape:
        case inspect.BytesType(min_length=65, max_length=65):
            yield place
        case inspect.StructType(cls=kind, fields=fields):
            for each in fields:
                yield from signed_in(each.type, f"{place}/{kind.__name__}.{each.name}")
        case inspect.UnionType(types=types):
            for each in types:
                yield from signed_in(each, place)
        case inspect.VarTupleType(item_type=inner) | inspect.Metadata(type=inner):
            yield from signed_in(inner, place)
        case _:
            pass


def signatures(value: object, place: str = "") -> Iterator[str]:
    """Yields the path of every signature in `value`, once per occurrence."""
    if isinstance(value, bytes) and len(value) == len(BLANK_SIGNATURE):
        yield place
    elif isinstance(value, tuple):
        for each in value:
            yield from signatures(each, place)
    elif isinstance(value, Record):
        for name in value.__struct_fields__:
            yield from signatures(getattr(value, name), f"{place}/{type(value).__name__}.{name}")


def test_there_is_an_example_of_every_signature() -> None:
    shapes = [
        inspect.type_info(codec.shape)
        for codec in all_codecs().values()
        if codec.name not in NOT_FROM_PEERS
    ]
    places = {place for shape in shapes for place in signed_in(shape)}
    with LoneValidator() as one:
        found = {place for example in EXAMPLES for place in signatures(example(Peers(one)))}
    assert found == places
    assert len(places) > 10


def test_packet_cost_counts_its_signatures_and_transactions() -> None:
    """The count decides whether verification runs on the event loop or in a thread."""
    with LoneValidator() as one:
        packets = [packet for each in EXAMPLES if isinstance(packet := each(Peers(one)), Packet)]
    assert {type(each.signed.message) for each in packets} == set(get_args(Message))
    for packet in packets:
        transactions = len(packet.block.transactions) if packet.block is not None else 0
        assert checks(packet) == len(list(signatures(packet.signed))) + transactions


@pytest.mark.parametrize(("prepares_count", "is_penalized"), [(4, False), (5, True)])
def test_message_cannot_quote_more_signatures_than_the_validators_could_make(
    prepares_count: int, is_penalized: bool
) -> None:
    """Otherwise a validator could have 10,000 copies of its own votes verified in each packet."""
    with LoneValidator() as one:
        peers = Peers(one)
        peers.forgery = Forgery(-1)  # Every signature is valid.
        prepare = SignedPrepare("b", peers.sign("b", Prepare(1, 0, peers.block_hash)))
        prepared = PreparedCertificate(0, peers.block_hash, (prepare,) * prepares_count)
        asked = ViewChange(1, 1, prepared)
        changes = (SignedViewChange("b", asked, peers.sign("b", asked)),) * 4
        proposal = peers.sign("b", PrePrepare(1, 1, peers.block_hash))
        peers.say("b", NewView(1, 1, changes, peers.block_hash, proposal), with_block=True)
        one.settle()
        assert (("b", "consensus.too_many_signatures") in one.penalties) is is_penalized
