"""The replica's helpers: ballots, relaying, evidence and censorship detection."""

from itertools import pairwise

from msgspec.structs import replace

from chain.certificate import Commit
from chain.validators import faults_max, quorum
from consensus.abstention import statuses_needed
from consensus.ballots import Ballots
from consensus.censorship import (
    WATCHED_MEMBER_MAX,
    CensorshipWatch,
    CommittedBlock,
    WatchedTransaction,
)
from consensus.evidence import EVIDENCE_AUTHOR_MAX, MESSAGES_PER_AUTHOR_MAX, EvidenceLog
from consensus.height_state import HeightState
from consensus.messages import (
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    Status,
    ViewChange,
)
from consensus.relay import RELAYED_MESSAGES_MAX, RelayTable
from consensus.timing import Backoff, Timing
from tests.consensus.builders import (
    block_on,
    genesis_tip,
    nested,
    new_view,
    prepares,
    seal,
    validators_of,
)
from tests.consensus.driver import Driver

X, Y = b"x" * 32, b"y" * 32


def said(member: str, message: Prepare | PrePrepare | Commit | ViewChange | Status) -> Signed:
    return Signed(member, message, seal(member, message))


def test_r1_quorums_intersect_in_an_honest_member_unlike_two_f_plus_1() -> None:
    for n in range(1, 101):
        f = faults_max(n)
        assert 2 * quorum(n) - n >= f + 1
        assert n - f >= quorum(n)
    assert 2 * (2 * faults_max(6) + 1) - 6 < faults_max(6) + 1


def test_required_statuses_include_an_honest_member_of_every_quorum() -> None:
    for n in range(2, 8):
        validators = validators_of(n)
        assert statuses_needed(validators) - validators.f + validators.quorum > n


def test_backoff_doubles_up_to_its_cap() -> None:
    backoff = Backoff(next_at=1.0, interval_s=1.0)
    asked = [tick for tick in range(40) if backoff.passed(float(tick), 8.0)]
    assert asked == [1, 3, 7, 15, 23, 31, 39]


def test_persist_keeps_a_recorded_block_that_is_not_in_memory() -> None:
    state = HeightState("b", genesis_tip(4), 1_000, Timing(), lambda effect: None)
    held, stored = block_on(state.tip, "a", b"x"), block_on(state.tip, "b", b"y")
    prepared = PreparedCertificate(0, stored.header.hash, ())
    proposal = said("b", PrePrepare(1, 1, held.header.hash))
    state.record = replace(state.record, prepared=prepared, proposal=proposal)
    state.candidates.add(held)
    persist = state.persist()
    assert (persist.blocks, persist.keep) == ((held,), (stored.header.hash,))


class TestBallots:
    def ballots(self) -> Ballots:
        return Ballots(validators_of(4))

    def test_keeps_the_highest_view_per_validator_and_kind(self) -> None:
        ballots = self.ballots()
        for view in (3, 5, 4):
            ballots.add(said("a", Prepare(1, view, X)))
        assert [len(ballots.prepares(view, X)) for view in (3, 4, 5)] == [0, 0, 1]

    def test_keeps_the_first_of_two_votes_in_one_view(self) -> None:
        ballots = self.ballots()
        for block_hash in (X, Y):
            ballots.add(said("a", Prepare(1, 0, block_hash)))
        assert ballots.voters(Prepare, 0, X) == {"a"}
        assert ballots.voters(Prepare, 0, Y) == set()

    def test_certificate_is_a_sorted_quorum_for_one_view_and_hash(self) -> None:
        ballots = self.ballots()
        for member, vote in (("d", X), ("c", Y), ("b", X), ("e", X)):
            ballots.add(said(member, Commit(1, 2, vote)))
        assert ballots.certificate() is None
        ballots.add(said("a", Commit(1, 2, X)))
        certificate = ballots.certificate()
        assert certificate is not None
        assert [one.validator for one in certificate.seals] == ["a", "b", "d"]

    def test_each_validator_counts_once_at_its_highest_view(self) -> None:
        ballots = self.ballots()
        ballots.add(said("a", Prepare(1, 4, X)))
        ballots.observe_view("a", 2)
        ballots.observe_view("b", 7)
        ballots.observe_view("g", 9)
        assert ballots.views_above(0, "d") == [4, 7]
        assert ballots.views_above(0, "a") == [7]
        assert [ballots.others_at(view, "d") for view in (4, 5, 8)] == [2, 1, 0]

    def test_new_view_counts_only_view_changes_for_its_own_view(self) -> None:
        ballots = self.ballots()
        block = block_on(genesis_tip(4), "b", b"x")
        inside = [nested("a", ViewChange(1, 1, None)), nested("c", ViewChange(1, 9, None))]
        message = new_view("b", 1, 1, block, *inside).signed.message
        assert isinstance(message, NewView)
        ballots.observe_new_view("b", message)
        assert [ballots.view_of(member) for member in "abc"] == [1, 1, None]


class TestRelay:
    def table(self) -> RelayTable:
        """Returns the relay table of b, whose peer d has no link to a."""
        table = RelayTable("b")
        for peer, heard in (("a", "bcd"), ("c", "abd"), ("d", "bc")):
            table.connected(peer)
            table.heard(peer, tuple(heard))
        return table

    def test_relays_to_peers_without_a_link_to_the_author(self) -> None:
        assert self.table().targets("a", "a", b"1", 0.0) == ("d",)
        assert self.table().targets("c", "c", b"1", 0.0) == ()

    def test_duplicates_from_other_routes_are_relayed_once(self) -> None:
        table = self.table()
        passed = [table.targets("a", "a", b"1", at / 8) for at in range(9)]
        assert [at for at, to in enumerate(passed) if to] == [0, 4, 8]
        assert table.targets("a", "a", b"2", 0.1) == ("d",)

    def test_relays_a_retransmission_that_arrives_early(self) -> None:
        """Retransmissions are sent a second apart, but network jitter can shorten the gap."""
        table = self.table()
        at_s = [0.040, 1.001, 2.039, 3.002, 4.000]
        assert min(later - at for at, later in pairwise(at_s)) < Timing().retransmit_s
        assert [table.targets("a", "a", b"1", at) for at in at_s] == [("d",)] * 5

    def test_never_relays_to_the_source_or_its_own_messages(self) -> None:
        table = self.table()
        assert table.targets("a", "d", b"1", 0.0) == ()
        table.heard("c", ("d",))
        assert table.targets("b", "a", b"1", 0.0) == ()

    def test_does_not_relay_to_disconnected_peers_or_before_their_status(self) -> None:
        table = self.table()
        assert table.targets("a", "a", b"1", 0.0) == ("d",)
        table.disconnected("d")
        assert table.targets("a", "a", b"2", 0.0) == ()
        table.heard("d", ())
        table.connected("d")
        assert table.targets("a", "a", b"2", 0.0) == ()

    def test_uses_the_latest_status_of_each_peer(self) -> None:
        table = self.table()
        assert table.targets("a", "a", b"1", 0.0) == ("d",)
        table.heard("d", ("a", "b", "c"))
        table.heard("c", ("b", "d"))
        assert table.targets("a", "a", b"2", 0.0) == ("c",)

    def test_memory_is_bounded(self) -> None:
        table = self.table()
        for number in range(2 * RELAYED_MESSAGES_MAX):
            table.targets("a", "a", b"%d" % number, 0.0)
        assert len(table._relayed) == RELAYED_MESSAGES_MAX


class TestEvidence:
    def test_two_hashes_for_one_height_view_and_kind_are_evidence(self) -> None:
        for kind in (Prepare, Commit, PrePrepare):
            log = EvidenceLog()
            assert log.observe(said("a", kind(1, 0, X))) is None
            assert log.observe(said("a", kind(1, 0, X))) is None
            found = log.observe(said("a", kind(1, 0, Y)))
            assert found is not None
            assert found.author == "a"
            assert {found.first.message, found.second.message} == {kind(1, 0, X), kind(1, 0, Y)}

    def test_reports_the_same_pair_only_once(self) -> None:
        log = EvidenceLog()
        for block_hash in (X, Y, X, Y):
            log.observe(said("a", Prepare(1, 0, block_hash)))
        assert len(log) == 1

    def test_honest_message_sequences_are_not_evidence(self) -> None:
        log = EvidenceLog()
        for signed in (
            said("a", Prepare(1, 0, X)),
            said("a", Prepare(1, 1, Y)),
            said("a", Prepare(2, 0, Y)),
            said("a", Commit(1, 0, Y)),
            said("b", Prepare(1, 0, Y)),
            said("a", ViewChange(1, 1, None)),
            said("a", Status(1, 0, "new", None, (), 1)),
            said("a", Status(1, 1, "new", None, (), 1)),
        ):
            assert log.observe(signed) is None

    def test_conflicting_new_view_proposals_are_evidence(self) -> None:
        log = EvidenceLog()
        tip = genesis_tip(4)
        changes = [nested(member, ViewChange(1, 1, None)) for member in "acd"]
        for transaction in (b"x", b"y"):
            block = block_on(tip, "b", transaction)
            found = log.observe(new_view("b", 1, 1, block, *changes).signed)
        assert found is not None
        assert found.second.signature == seal("b", found.second.message)

    def test_memory_is_bounded(self) -> None:
        log = EvidenceLog()
        for height in range(2 * MESSAGES_PER_AUTHOR_MAX):
            for block_hash in (X, Y):
                log.observe(said("a", Prepare(height, 0, block_hash)))
        assert len(log) == EVIDENCE_AUTHOR_MAX
        assert len(log._authors["a"]) == MESSAGES_PER_AUTHOR_MAX
        assert log.observe(said("b", Prepare(1, 0, X))) is None
        assert log.observe(said("b", Prepare(1, 0, Y))) is not None, (
            "other authors must still be detected"
        )


def block_of(
    *transactions: bytes,
    room: int = 0,
    proposer: str = "a",
    received_s: dict[tuple[str, int], float] | None = None,
    weights: dict[str, int] | None = None,
) -> CommittedBlock:
    return CommittedBlock(
        proposer, transactions, received_s or {}, weights or {}, 10, room, room, room
    )


def held(
    name: bytes, *, lane: int = 1, received_s: float = 0.0, member: str = "m"
) -> WatchedTransaction:
    return WatchedTransaction(name, member, lane, 10, 10, received_s)


class TestCensorship:
    def watch(self, *, lane: int = 1) -> CensorshipWatch:
        watch = CensorshipWatch()
        watch.watch(held(b"mine", lane=lane))
        return watch

    def test_suspects_after_two_non_full_blocks_and_five_seconds(self) -> None:
        watch = self.watch()
        watch.committed(block_of(room=100), 1.0)
        assert watch.suspect(7.0) is None
        watch.committed(block_of(room=100), 2.0)
        assert watch.suspect(5.9) is None
        assert watch.suspect(6.0) == "a"

    def test_only_repeated_skips_make_the_node_look_for_failing_transactions(self) -> None:
        watch = self.watch()
        reported = {}
        # Every primary leaves out a transaction that hits a defect.
        for skips, proposer in enumerate("abcdabcd", 1):
            watch.committed(block_of(room=100, proposer=proposer), skips)
            if skipped := watch.take_skipped():
                reported[skips] = skipped
        assert reported == {2: [b"mine"], 4: [b"mine"], 8: [b"mine"]}
        for _ in range(8):
            watch.committed(block_of(room=100), 9.0)
        watch.committed(block_of(b"mine"), 9.0)
        assert not watch.take_skipped()

    def test_suspects_once_per_transaction_and_primary(self) -> None:
        watch = self.watch()
        for at in range(1, 20):
            watch.committed(block_of(room=100), float(at))
        assert watch.suspect(20.0) == "a"
        assert watch.suspect(21.0) is None
        for at in range(22, 40):
            watch.committed(block_of(room=100, proposer="b"), float(at))
        assert [watch.suspect(40.0), watch.suspect(41.0)] == ["b", None]

    def test_later_transaction_of_no_higher_priority_counts_as_overtaking(self) -> None:
        for lane, overtakes in ((0, False), (1, True), (2, True)):
            watch = self.watch()
            for number in (5, 6):
                young = {("m", lane): float(number)}
                watch.committed(block_of(b"%d" % number, received_s=young), float(number))
            assert (watch.suspect(10.0) == "a") is overtakes

    def test_r33_small_differences_in_arrival_order_are_not_censorship(self) -> None:
        watch = self.watch()
        for number in range(100):
            young = {("m", 1): number / 21}
            watch.committed(block_of(b"%d" % number, received_s=young), float(number))
            assert watch.suspect(float(number)) is None

    def test_r33_a_backlog_of_minutes_in_order_is_not_censorship(self) -> None:
        watch = CensorshipWatch()
        names = [b"%d" % number for number in range(1_000)]
        for at, name in enumerate(names):
            watch.watch(held(name, received_s=at / 1_000))
        for at in range(0, 1_000, 5):
            young = {("m", 1): (at + 4) / 1_000}
            watch.committed(block_of(*names[at : at + 5], received_s=young), float(at))
            assert watch.suspect(float(at)) is None

    def test_later_transactions_of_other_members_do_not_count_as_overtaking(self) -> None:
        """Members are served fairly, however long one member's backlog has waited."""
        watch = self.watch()
        for number in range(6, 20):
            young = {("other", 1): float(number)}
            block = block_of(b"%d" % number, received_s=young, weights={"other": 500, "m": 490})
            watch.committed(block, float(number))
        assert watch.suspect(30.0) is None

    def test_giving_a_member_far_less_weight_than_others_is_censorship(self) -> None:
        for own, censors in ((240, False), (40, True), (0, True)):
            watch = self.watch()
            for number in (6, 7):
                weights = {"other": 500, "m": own}
                watch.committed(block_of(b"%d" % number, weights=weights), float(number))
            assert (watch.suspect(12.0) == "a") is censors

    def test_transaction_as_heavy_as_a_block_may_wait(self) -> None:
        watch = CensorshipWatch()
        watch.watch(held(b"heavy")._replace(weight=500))
        for number in range(6, 20):
            watch.committed(block_of(b"%d" % number, weights={"other": 500}), float(number))
        assert watch.suspect(30.0) is None

    def test_transaction_that_did_not_fit_was_not_skipped(self) -> None:
        watch = self.watch()
        for at in range(1, 20):
            watch.committed(block_of(room=9), float(at))
        assert watch.suspect(30.0) is None

    def test_blocks_of_different_primaries_do_not_add_up(self) -> None:
        watch = self.watch()
        for at in range(1, 20):
            watch.committed(block_of(room=100, proposer="ab"[at % 2]), float(at))
        assert watch.suspect(30.0) is None

    def test_unwatched_transaction_raises_no_suspicion(self) -> None:
        watch = self.watch()
        watch.committed(block_of(room=100), 1.0)
        watch.committed(block_of(room=100), 2.0)
        watch.unwatch(b"mine")
        assert watch.suspect(30.0) is None

    def test_memory_is_bounded(self) -> None:
        watch = CensorshipWatch()
        for number in range(2 * WATCHED_MEMBER_MAX):
            watch.watch(held(b"%d" % number, member="greedy"))
        watch.watch(held(b"mine"))
        assert b"mine" in watch
        assert len(watch) == WATCHED_MEMBER_MAX + 1
        watch.unwatch(b"0")
        watch.watch(held(b"next", member="greedy"))
        assert b"next" in watch


def test_validator_that_sends_many_blocks_cannot_fill_the_candidates() -> None:
    driver = Driver("b", 4)
    for view in range(1, 200, 4):  # The views in which this replica is the primary.
        block = driver.block("a", b"%d" % view)
        driver.propose_by("a", block)
        votes = prepares(1, 0, block.header.hash, "a")  # It cannot forge a quorum.
        driver.hear(
            "a", ViewChange(1, view, PreparedCertificate(0, block.header.hash, votes)), block
        )
        (table,) = (each for each in driver.replica.usage() if each.name == "candidate blocks")
        assert table.used == 1
