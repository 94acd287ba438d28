"""A transaction that hits a defect in a rule fails itself, and never a node."""

import errno
from collections.abc import Callable, Iterator
from itertools import cycle
from typing import Final
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.codec import Record
from chain.errors import InvalidMessage
from chain.transaction import SIGNED
from chain.validators import Validators
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.rules import RULES
from ledger.schema.goods import PARTY, PartyRegister
from ledger.schema.identity import VALIDATOR_SET, PrincipalEnroll
from ledger.senders import Senders
from ledger.versions import RULE_SETS
from node.blocks.execution import InvalidBlock
from node.member import MemberNode
from simulator.adversary import Adversary
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.consortium import administrator_id
from simulator.simulation import Simulation
from storage.errors import StoreDamaged
from tests.ledger.edge_cases.harness import EdgeCaseHarness
from tests.ledger.edge_cases.owners import Owners
from tests.ledger.edge_cases.scenarios import SCENARIOS, founding
from tests.ledger.harness import DictState
from tests.ledger.planted import plant, raising
from tests.node.lone_validator import LoneValidator
from tests.simulator.defects import DEFECTS_ALLOWED, gossip

FAILED: Final = "transaction.failed"
DEFECTS: Final = (
    KeyError("a defect"),
    AssertionError("a defect"),
    RecursionError("a defect"),
    InvalidMessage("codec.too_large", "shipment"),
    TimeoutError("a defect"),
)
FIRST, SECOND = PartyRegister("9520001000001"), PartyRegister("9520001000002")
DROPPED_S: Final = 4
"""The virtual seconds within which every node drops a failing transaction."""


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(4, invariants=DEFECTS_ALLOWED) as started:
        started.start()
        started.advance(0.5)
        yield started


def node(simulation: Simulation, name: str) -> MemberNode:
    process = simulation.machines[name].process
    assert process is not None, f"{name} has stopped"
    return process.node


def failures(simulation: Simulation) -> float:
    registry = node(simulation, "d").parts.metrics.registry
    return registry.get_sample_value("medlock_transaction_failures_total") or 0


def signed(simulation: Simulation, *actions: Action, sender: str = "b") -> bytes:
    return simulation.consortium.transaction(sender, simulation.signing_ms(sender), *actions)


def holders(simulation: Simulation, raw: bytes) -> list[str]:
    return [name for name in "abcd" if node(simulation, name).parts.mempool.find(raw)]


def answered(simulation: Simulation, submission: Submission) -> str:
    """Waits for the node's answer, and returns the error code or "acknowledged"."""
    simulation.until(lambda: submission.state != "pending", DROPPED_S)
    return submission.error or submission.state


def assert_healthy(simulation: Simulation, failed: bytes) -> None:
    """Checks that all nodes commit another transaction and agree, and that none has `failed`."""
    assert answered(simulation, simulation.submit("c")) == "acknowledged"
    simulation.until(lambda: len({each.tip for each in simulation.machines.values()}) == 1, 1)
    assert holders(simulation, failed) == []
    for name in "abcd":
        assert node(simulation, name).parts.store.find_transaction(SIGNED.decode(failed).id) is None


def examples(genesis_hash: bytes) -> dict[type[Record], Action]:
    """Returns a well-formed action of every kind."""
    harness = EdgeCaseHarness()
    harness.genesis_hash = genesis_hash
    harness.apply(harness.run_until_example(founding(harness)))
    founded, found = harness.state, {}
    for scenario in SCENARIOS:
        harness.state = DictState(founded.entries)
        action = harness.run_until_example(scenario(harness, "")).actions[-1]
        action = Owners({})._tag(action, administrator_id("b"), organization_owner("b"))
        found[type(action)] = harness._resigned(action)
    return dict(found)


@pytest.mark.guarantee("G6")
@pytest.mark.slow
def test_defect_in_any_rule_fails_only_its_transaction(simulation: Simulation) -> None:
    actions = examples(simulation.genesis.hash)
    for kind, defect, name in zip(RULES, cycle(DEFECTS), cycle("abcd"), strict=False):
        by_api, by_gossip = signed(simulation, actions[kind]), signed(simulation, actions[kind])
        rule = RULES[kind].apply

        def apply(request: Request, action: Action, kind=kind, defect=defect, rule=rule) -> None:  # type: ignore[no-untyped-def]
            if action == actions[kind]:
                raise defect.with_traceback(None)
            rule(request, action)

        # Without attachments, the transaction can be proposed at once.
        with plant(kind, apply=apply, attachments=lambda _: (), senders=~Senders(0)):
            assert answered(simulation, simulation.submit(name, raw=by_api)) == FAILED, kind
            gossip(simulation, by_gossip)
            simulation.advance(0.1)
            assert answered(simulation, simulation.submit(name, raw=by_gossip)) == FAILED, kind
            simulation.until(lambda raw=by_gossip: not holders(simulation, raw), DROPPED_S)  # type: ignore[misc]
            assert_healthy(simulation, by_gossip)


@pytest.mark.parametrize("part", ["check", "more", "attachments"])
@pytest.mark.parametrize("defect", DEFECTS[:3], ids=repr)
def test_defect_in_a_stateless_check_fails_only_its_transaction(
    simulation: Simulation, part: str, defect: Exception
) -> None:
    raw, active = signed(simulation, FIRST), RULE_SETS[3]

    def check(action: Action, field: str) -> None:
        (raising(defect) if action == FIRST else active.check)(action, field)

    with (
        patch.dict(RULE_SETS, {3: active._replace(check=check)})
        if part == "check"
        else plant(PartyRegister, **{part: raising(defect)})
    ):
        assert answered(simulation, simulation.submit("b", raw=raw)) == FAILED
        gossip(simulation, raw)
        assert_healthy(simulation, raw)
    assert failures(simulation) == 5, "once for the client, and once on each node for gossip"


def test_defect_outside_the_rules_fails_only_its_transaction(simulation: Simulation) -> None:
    def apply(request: Request, action: PartyRegister) -> None:
        """Writes a validator set that can be decoded, but fails when the header is built."""
        RULES[PartyRegister].apply(request, action)
        present = VALIDATOR_SET.get(request.state)
        assert present is not None
        if action == FIRST:
            VALIDATOR_SET.put(request.state, entry=Validators(present.validators * 2))

    with plant(PartyRegister, apply=apply):
        first, second = submit_together(simulation, "b")
        assert answered(simulation, second) == "acknowledged"
        assert answered(simulation, first) == FAILED
        simulation.advance(DROPPED_S)
        assert_healthy(simulation, first.raw)


def test_defect_in_the_recheck_after_a_vote_fails_only_its_transaction() -> None:
    with LoneValidator() as one:
        bad, good = one.pool(one.transaction()), one.pool(one.transaction())
        waiter = one.node.waiting.transaction(bad.id, 1)

        def recheck(prepared: object, _: object) -> object:
            assert prepared is not bad.prepared, "a defect"
            return prepared

        one.simulation.loop.call_later(
            0.1, one.simulation.loop.create_task, one.node._follow_parameters()
        )
        with (
            patch("node.blocks.active_parameters.prepare_again", recheck),
            pytest.raises(InvalidMessage, match=FAILED),
        ):
            one.result(waiter)
        assert [each.id for each in one.node.parts.mempool] == [good.id]


def after_first(is_late: Callable[[Request], bool]) -> Callable[[Request, PartyRegister], None]:
    """Returns a rule that writes its entry, and then raises for `SECOND` if `is_late` is true."""

    def apply(request: Request, action: PartyRegister) -> None:
        RULES[PartyRegister].apply(request, action)
        assert action != SECOND or not is_late(request), "a defect"

    return apply


def submit_together(simulation: Simulation, name: str) -> tuple[Submission, Submission]:
    """Submits `FIRST` and `SECOND` to `name` so that the next block has both."""
    raws = signed(simulation, FIRST), signed(simulation, SECOND)
    first, second = (simulation.submit(name, raw=each) for each in raws)
    gossip(simulation, *raws, to="a")
    return first, second


@pytest.mark.parametrize("name", "bd")
def test_transaction_that_fails_only_after_another_is_dropped(
    simulation: Simulation, name: str
) -> None:
    defect = after_first(lambda request: PARTY.get(request.state, FIRST.gln) is not None)
    with plant(PartyRegister, apply=defect):
        first, second = submit_together(simulation, name)
        assert answered(simulation, first) == "acknowledged"
        assert answered(simulation, second) == FAILED
        simulation.advance(DROPPED_S)
        assert_healthy(simulation, second.raw)


def test_transaction_that_fails_only_in_the_block_of_another_is_committed_later(
    simulation: Simulation,
) -> None:
    def shares_the_block(request: Request) -> bool:
        key = PARTY.key(FIRST.gln)
        return request.state.read(key, PARTY) != request.state.read_before(key, PARTY)

    with plant(PartyRegister, apply=after_first(shares_the_block)):
        first, second = submit_together(simulation, "b")
        assert answered(simulation, first) == answered(simulation, second) == "acknowledged"
    assert failures(simulation) == 1


@pytest.mark.parametrize("to", ["abcd", "bcd", "d"])
def test_busy_network_does_not_suspect_its_primary_over_a_dropped_transaction(
    simulation: Simulation, to: str
) -> None:
    raw = signed(simulation, FIRST)
    with plant(PartyRegister, apply=raising(KeyError())):
        gossip(simulation, raw, to=to)
        for _ in range(4 * node(simulation, "a").parameters.censorship_ms // 1_000):
            simulation.submit("c")
            simulation.advance(0.5)
        assert_healthy(simulation, raw)
    assert simulation.views_seen == {0}


def test_idle_network_settles_and_ignores_the_transaction_when_it_is_offered_again(
    simulation: Simulation,
) -> None:
    raw = signed(simulation, FIRST)
    with plant(PartyRegister, apply=raising(KeyError())):
        gossip(simulation, raw)
        simulation.advance(DROPPED_S)
        height, counted = simulation.height("a"), failures(simulation)
        assert simulation.views_seen <= {0, 1}
        gossip(simulation, raw)
        simulation.advance(0.1)
        assert holders(simulation, raw) == []
        simulation.advance(40)
        assert (simulation.height("a"), failures(simulation)) == (height, counted)
        process = simulation.machines["b"].process
        assert process is not None
        late = simulation.loop.create_task(process.backend.committed(SIGNED.decode(raw).id, 60))
        simulation.until(late.done, 1)
        assert late.exception().code == FAILED


@pytest.mark.guarantee("G6")
def test_backups_refuse_a_failing_transaction_from_a_byzantine_primary() -> None:
    with Simulation(4, invariants=DEFECTS_ALLOWED, byzantine={"a": Adversary()}) as simulation:
        simulation.start()
        simulation.advance(0.5)
        raw, executor = signed(simulation, FIRST), node(simulation, "a").proposals._executor
        build = executor.build

        def build_without_the_defect(*arguments: object) -> object:
            with plant(PartyRegister, apply=RULES[PartyRegister].apply):
                return build(*arguments)  # type: ignore[arg-type]

        with (
            plant(PartyRegister, apply=raising(KeyError())),
            patch.object(executor, "build", build_without_the_defect),
        ):
            gossip(simulation, raw, to="a")
            simulation.advance(2 * DROPPED_S)
            assert_healthy(simulation, raw)
        rejected = node(simulation, "b").parts.metrics.registry.get_sample_value(
            "medlock_proposals_refused_total", {"code": "block.transaction_failed"}
        )
        assert rejected is not None
        assert rejected >= 3


@pytest.mark.parametrize("part", ["apply", "more"])
def test_certified_block_with_a_failing_transaction_stops_the_node(part: str) -> None:
    with LoneValidator() as one:
        block = one.executed(one.transaction()).block
        with (
            plant(PrincipalEnroll, **{part: raising(KeyError())}),
            pytest.raises(Violation, match="Diverged"),
        ):
            one.decide(block)


@pytest.mark.parametrize(
    "fault", [OSError(errno.EIO, "injected"), StoreDamaged("store.damaged", "injected")], ids=repr
)
def test_fault_of_the_machine_is_not_blamed_on_the_transaction(
    simulation: Simulation, fault: Exception
) -> None:
    with plant(PartyRegister, apply=raising(fault)):
        gossip(simulation, signed(simulation, FIRST), to="a")
        simulation.until(lambda: "a" not in simulation.running, 1)
    assert failures(simulation) == 0


def test_failure_is_logged_with_its_location(
    simulation: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    with plant(PartyRegister, apply=raising(DEFECTS[0])):
        assert answered(simulation, simulation.submit("b", raw=signed(simulation, FIRST))) == FAILED
    (record,) = [each for each in caplog.records if each.levelname == "ERROR"]
    assert record.exc_info is not None
    assert record.exc_info[1] is DEFECTS[0]


def test_abandoned_proposal_does_not_keep_a_failing_transaction(simulation: Simulation) -> None:
    """Node `b` has begun to validate a block that is never decided, and the chain stays idle."""
    b = node(simulation, "b")
    block = Block(replace(b.engine.tip.header, height=1), ())
    validating = simulation.loop.create_task(b.validate(block, fresh=False, certified=False))
    simulation.advance(30)
    assert isinstance(validating.exception(), InvalidBlock)
    raw = signed(simulation, SECOND)
    with plant(PartyRegister, apply=after_first(lambda _: True)):
        gossip(simulation, raw)
        simulation.advance(0.1)
        assert "b" in holders(simulation, raw)
        simulation.drop(lambda _, packet: packet is not None)  # No empty block comes to its aid.
        assert answered(simulation, simulation.submit("b", raw=raw)) == FAILED


@pytest.mark.parametrize("is_stalled", [True, False], ids=["no blocks", "blocks skip them"])
def test_delayed_healthy_transactions_are_not_executed_one_by_one(
    simulation: Simulation, is_stalled: bool
) -> None:
    executed: list[bytes] = []
    with plant(PartyRegister, apply=lambda request, _: executed.append(request.transaction_id)):
        gossip(simulation, *[signed(simulation, FIRST) for _ in range(20)], to="d")
        simulation.advance(0.1)
        simulation.drop(lambda _, packet: is_stalled or packet is None)  # Only `d` has them.
        for _ in range(4 * DROPPED_S):
            simulation.submit("a")
            simulation.advance(0.25)
    assert 1 <= len(executed) <= DROPPED_S, "at most one each second"
    assert len(set(executed)) == (len(executed) if is_stalled else 1)


def test_one_failing_transaction_exposes_all_that_wait_behind_it(simulation: Simulation) -> None:
    with plant(PartyRegister, apply=raising(KeyError())):
        gossip(simulation, *[signed(simulation, FIRST) for _ in range(20)], to="d")
        simulation.advance(DROPPED_S)
    assert len(node(simulation, "d").parts.mempool.banned.ids) == 20
