"""Patches that each disable the rule that a regression test guards."""

from collections.abc import Callable
from hashlib import sha256
from typing import Any

import pytest
from msgspec.structs import replace

from chain import validators as chain_validators
from consensus import censorship, view_change
from consensus import height_state as height_state_module
from consensus import replica as replica_module
from consensus.ballots import Ballots
from consensus.future import FutureVotes
from consensus.height_state import HeightState, Proposal
from consensus.messages import PrePrepare, ViewChange
from consensus.relay import RelayTable
from consensus.replica import Replica
from consensus.tip import Tip
from node.blocks.engine import Engine
from node.blocks.execution import Executor
from node.housekeeping import PENDING_ATTACHMENT_MS_MAX
from node.member import MemberNode
from node.readiness import Health
from simulator.cluster import Violation
from simulator.simulation import NotReached
from storage import keyspace
from storage.votes import StoredVotes, VoteStore
from tests.simulator.regressions.scripted_simulation import Perturbation, RegressionTest

Switch = Callable[[pytest.MonkeyPatch], None]
Case = tuple[str, RegressionTest, Switch, int]
"""A test ID, a regression test, the switch that must make it fail, and the variant to run."""


def cases(*rows: Case) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("case", rows, ids=[name for name, *_ in rows])


def assert_fails(case: Case, patch: pytest.MonkeyPatch) -> None:
    """Checks that a regression test fails once its rule is disabled, so it tests something."""
    _, regression, switch, variant = case
    switch(patch)
    with pytest.raises((AssertionError, Violation, NotReached)):
        regression(Perturbation(variant))


def replaced(owner: object, name: str, value: Any) -> Switch:
    """Returns a switch that sets the attribute `name` of `owner` to `value`."""
    return lambda patch: patch.setattr(owner, name, value)


def both(*switches: Switch) -> Switch:
    def apply(patch: pytest.MonkeyPatch) -> None:
        for switch in switches:
            switch(patch)

    return apply


def constantly(value: object) -> Callable[..., object]:
    return lambda *_, **__: value


def quorum_of(share: Callable[[int], int]) -> Switch:
    return replaced(chain_validators, "quorum", share)


two_f_plus_1 = quorum_of(lambda n: 2 * ((n - 1) // 3) + 1)
half = quorum_of(lambda n: max(1, n // 2))


def locks(patch: pytest.MonkeyPatch) -> None:
    """Mimics IBFT: a node that prepared a block accepts no other, yet new primaries ignore it."""
    accept = Replica._accept

    def accept_the_lock_only(replica: Replica, now: float) -> bool:
        prepared, proposal = replica._state.record.prepared, replica._state.proposal
        if prepared and proposal and proposal.block_hash != prepared.block_hash:
            return False
        return accept(replica, now)

    patch.setattr(Replica, "_accept", accept_the_lock_only)
    for module in (view_change, replica_module, height_state_module):
        patch.setattr(module, "highest_prepared", constantly(None))


def forgets_prepared_certificate(patch: pytest.MonkeyPatch) -> None:
    request_view = Replica._request_view

    def forget_and_request(replica: Replica, view: int) -> None:
        here = replica._state
        here.record = replace(here.record, prepared=None, committed=False)
        request_view(replica, view)

    patch.setattr(Replica, "_request_view", forget_and_request)


def accepts_bare_proposals(patch: pytest.MonkeyPatch) -> None:
    def take(replica: Replica, sender: str, message: PrePrepare, block: Any) -> None:
        if message.view == replica.view and sender == replica.primary:
            replica._state.consider(Proposal(message.view, message.block_hash, fresh=True), block)

    patch.setattr(Replica, "_on_pre_prepare", take)


def never_retransmits(patch: pytest.MonkeyPatch) -> None:
    """Disables retransmission and hides the view in Status messages."""
    status = Replica._status
    patch.setattr(Replica, "_retransmissions", constantly(()))

    def without_view(replica: Replica) -> Any:
        view, replica._state.view = replica._state.view, 0
        packet = status(replica)
        replica._state.view = view
        return packet

    patch.setattr(Replica, "_status", without_view)


def any_view_change_is_sound(patch: pytest.MonkeyPatch) -> None:
    for module in (view_change, height_state_module):
        patch.setattr(module, "is_valid_view_change", constantly(True))


def every_proposal_is_fresh(patch: pytest.MonkeyPatch) -> None:
    consider = HeightState.consider
    patch.setattr(
        HeightState,
        "consider",
        lambda state, proposal, block: consider(
            state, Proposal(proposal.view, proposal.block_hash, fresh=True), block
        ),
    )


def jumps(enough: Callable[[Replica], int], to: int) -> Switch:
    def jump(replica: Replica) -> bool:
        above = replica._state.ballots.views_above(replica.view, replica.me)
        if not replica._can_vote or len(above) < enough(replica):
            return False
        replica._request_view(above[to])
        return True

    return replaced(Replica, "_jump", jump)


jumps_for_anyone = jumps(lambda replica: 1, 0)
jumps_to_the_highest = jumps(lambda replica: replica.tip.validators.f + 1, -1)
never_insists = replaced(
    Replica, "_retry_catch_up", lambda replica, now: replica._emit(replica._state.catch_up())
)
never_jumps = replaced(Replica, "_jump", constantly(False))


def keeps_every_view(patch: pytest.MonkeyPatch) -> None:
    add = Ballots.add

    def add_and_keep(ballots: Ballots, signed: Any) -> None:
        add(ballots, signed)
        key = f"{signed.sender} {signed.message.view}"
        ballots._slots[type(signed.message)][key] = signed

    patch.setattr(Ballots, "add", add_and_keep)


starts_from_nothing = replaced(Replica, "_resume", constantly(None))


def forgets_its_own_votes(patch: pytest.MonkeyPatch) -> None:
    """Does not count a node's own votes after a restart."""

    def resume(replica: Replica) -> None:
        if replica._saved_record is not None and replica._saved_record.height == replica.height:
            replica._state.resume(replica._saved_record, replica._saved_blocks)
        replica._saved_record = None

    patch.setattr(Replica, "_resume", resume)


def writes_when_it_validates(patch: pytest.MonkeyPatch) -> None:
    validate = Executor.validate

    def validate_and_write(executor: Executor, *arguments: Any) -> Any:
        executed = validate(executor, *arguments)
        pairs = [(keyspace.STATE + key, value) for key, value in executed.writes.items()]
        executor._store._all.write_batch(pairs)  # type: ignore[attr-defined]
        known = executor._store._known  # type: ignore[attr-defined]
        known.add(sha256(key).digest() for key in executed.writes)
        return executed

    patch.setattr(Executor, "validate", validate_and_write)


never_behind = both(
    replaced(Replica, "_on_certificate", constantly(None)),
    replaced(MemberNode, "send_decided", constantly(None)),
)


def recreates_a_lost_record(patch: pytest.MonkeyPatch) -> None:
    """Treats an unreadable vote record as that of a new node."""
    load = VoteStore._load

    def load_or_make(store: VoteStore) -> StoredVotes:
        stored = load(store)
        if stored.condition == "ok":
            return stored
        store._lost = True
        store.renew()
        return load(store)

    patch.setattr(VoteStore, "_load", load_or_make)


async def _nothing(*_: object) -> None:
    pass


never_persists = replaced(Engine, "_persist", _nothing)


def executes_out_of_order(patch: pytest.MonkeyPatch) -> None:
    """Treats a proposal for the next height as one for the current height."""
    add = FutureVotes.add

    def receive(replica: Replica, packet: Any, now: float) -> list[Any]:
        if packet.signed.message.height == replica.height + 1:
            replica._on_message(packet, now)
        return receive_properly(replica, packet, now)

    receive_properly = Replica.receive
    patch.setattr(Replica, "receive", receive)
    patch.setattr(FutureVotes, "add", add)
    patch.setattr(Tip, "extended_by", constantly(True))
    patch.setattr(Executor, "check_header", constantly(None))
    patch.setattr(Executor, "_compare_roots", lambda executor, header, executed, block: executed)


races_alone = replaced(HeightState, "has_quorum_in_view", property(constantly(True)))


def commits_twice(patch: pytest.MonkeyPatch) -> None:
    """Commits a fetched block even if its height has been decided in the meantime."""

    async def deliver(engine: Engine, item: Any, tasks: Any) -> None:
        for block, certificate in item.blocks:
            executed = await engine._host.validate(block, fresh=False, certified=True)
            await engine._commit(executed, certificate, tasks)

    patch.setattr(Engine, "_on_certified", deliver)


def ignores_commits_after_view_change(patch: pytest.MonkeyPatch) -> None:
    decide = Replica._decide
    patch.setattr(
        Replica,
        "_decide",
        lambda replica, now: ViewChange not in replica._state.own and decide(replica, now),
    )


async def _true(*_: object, **__: object) -> bool:
    return True


trusts_certificates = replaced(Engine, "_is_valid_certificate", _true)


def trusts_far_heights(patch: pytest.MonkeyPatch) -> None:
    def take(replica: Replica, source: str, certificate: Any) -> None:
        replica._state.certificate = certificate
        replica._state.source = source

    patch.setattr(Replica, "_on_certificate", take)


proposes_inadmissible_transactions = replaced(Executor, "_is_admissible", constantly(True))
logs_no_warning = replaced(Health, "_refused", constantly(None))


def starts_timer_only_on_new_view(patch: pytest.MonkeyPatch) -> None:
    """Starts a view's timer on its NewView instead of on a quorum of ViewChanges."""

    def has_work(replica: Replica) -> bool:
        proposal = replica._state.proposal
        if replica.view == 0:
            return replica._work_pending or proposal is not None
        return proposal is not None and proposal.fresh

    patch.setattr(Replica, "_has_work", has_work)


never_relays = replaced(RelayTable, "targets", constantly(()))
never_deposes = replaced(HeightState, "keeps_old_proposer", constantly(False))


def abstains_below_its_tip(patch: pytest.MonkeyPatch) -> None:
    """Treats a vote record below the tip as stale."""
    make = Replica.__init__

    def make_abstaining(replica: Replica, *arguments: Any, **options: Any) -> None:
        tip, record = arguments[1], arguments[5]
        if record is not None and record.height < tip.header.height:
            options["abstaining"] = True
        make(replica, *arguments, **options)

    patch.setattr(Replica, "__init__", make_abstaining)


ignores_block_capacity = replaced(censorship, "_fits", constantly(True))


def expires_by_the_clock_alone(patch: pytest.MonkeyPatch) -> None:
    """Expires every attachment that has been pending for two hours, even if a vote needs it."""

    async def expire(node: MemberNode) -> None:
        before_ms = node.parts.clock.wall_ms() - PENDING_ATTACHMENT_MS_MAX
        node.parts.attachments.expire(before_ms, ())

    patch.setattr("node.housekeeping._expire_attachments", expire)
