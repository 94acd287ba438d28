"""Seeded bugs in quorums, views and certificates. Rule numbers refer to
docs/internals/consensus.md."""

from collections.abc import Iterable
from typing import Final

import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.certificate import Certificate, Commit, Seal
from chain.validators import faults_max
from consensus.ballots import Ballots
from consensus.height_state import HeightState, Proposal
from consensus.messages import (
    PreparedCertificate,
    PrePrepare,
    Signed,
    SignedViewChange,
)
from consensus.replica import Replica
from node.blocks.engine import Engine
from simulator.faults.swarm import FaultProfile
from tests.simulator.seeded_bugs.bug import Bug, with_profile
from tests.simulator.seeded_bugs.scripts import (
    all_locked,
    bare_usurper,
    duplicate_commits,
    false_source,
    hidden_certificate,
    impersonated,
    mixed_views,
    prepares_too_late,
    two_certificates,
    unproven_usurper,
)


def small_quorum(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("chain.validators.quorum", lambda n: 2 * faults_max(n) + 1)


def _copies_count(patch: pytest.MonkeyPatch) -> None:
    add = Ballots.add

    def add_copy(self: Ballots, signed: Signed) -> None:
        add(self, signed)
        vars(self).setdefault("copies", []).append(signed)

    def certificate(self: Ballots) -> Certificate | None:
        tally: dict[Commit, list[Seal]] = {}
        for signed in vars(self).get("copies", ()):
            if isinstance(signed.message, Commit):
                seals = tally.setdefault(signed.message, [])
                seals.append(Seal(signed.sender, signed.signature))
        for commit, seals in tally.items():
            if len(seals) >= self._validators.quorum:
                return Certificate(commit.height, commit.view, commit.block_hash, tuple(seals))
        return None

    patch.setattr(Ballots, "add", add_copy)
    patch.setattr(Ballots, "certificate", certificate)


def _forgotten_at_a_jump(patch: pytest.MonkeyPatch) -> None:
    jump = Replica._jump

    def forgetful(self: Replica) -> bool:
        here = self._state
        if (
            self._can_vote
            and len(here.ballots.views_above(self.view, self.me)) > here.tip.validators.f
        ):
            here.record = replace(here.record, prepared=None, committed=False)
        return jump(self)

    patch.setattr(Replica, "_jump", forgetful)


def _view_change_without_proof(patch: pytest.MonkeyPatch) -> None:
    ask = Replica._request_view

    def unproven(self: Replica, view: int) -> None:
        here, prepared = self._state, self._state.record.prepared
        here.record = replace(here.record, prepared=None)
        ask(self, view)
        here.record = replace(here.record, prepared=prepared)

    patch.setattr(Replica, "_request_view", unproven)


def _lowest_view_wins(patch: pytest.MonkeyPatch) -> None:
    def lowest(view_changes: Iterable[SignedViewChange]) -> PreparedCertificate | None:
        certificates = [
            each.view_change.prepared
            for each in view_changes
            if each.view_change.prepared is not None
        ]
        return min(certificates, key=lambda certificate: certificate.view, default=None)

    for module in ("replica", "height_state", "view_change"):
        patch.setattr(f"consensus.{module}.highest_prepared", lowest)


def _bare_proposal(patch: pytest.MonkeyPatch) -> None:
    def take(self: Replica, sender: str, message: PrePrepare, block: Block | None) -> None:
        if message.view == self.view and sender == self.primary:
            self._state.consider(Proposal(message.view, message.block_hash, fresh=True), block)

    patch.setattr(Replica, "_on_pre_prepare", take)


def _new_view_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("consensus.replica.is_valid_new_view", lambda *_: True)


def _late_prepares_count(patch: pytest.MonkeyPatch) -> None:
    prepare, vote_for = Replica._prepare, Replica._vote_for

    def remember(self: Replica, block_hash: bytes) -> None:
        vars(self._state).setdefault("left", {})[self.view] = block_hash
        vote_for(self, block_hash)

    def late(self: Replica, now: float) -> bool:
        here = self._state
        for view, block_hash in sorted(vars(here).get("left", {}).items()):
            prepares = here.ballots.prepares(view, block_hash)
            if self._can_vote and view < self.view and len(prepares) >= here.quorum:
                del vars(here)["left"][view]
                prepared = PreparedCertificate(view, block_hash, prepares)
                here.record = replace(here.record, prepared=prepared, committed=True)
                self._broadcast_vote(Commit(here.height, view, block_hash))
                return True
        return prepare(self, now)

    patch.setattr(Replica, "_vote_for", remember)
    patch.setattr(Replica, "_prepare", late)


def _commit_before_prepared(patch: pytest.MonkeyPatch) -> None:
    def patched(self: Replica, now: float) -> bool:
        here, accepted = self._state, self._state.accepted
        if not self._can_vote or accepted is None or here.is_prepared:
            return False
        prepares = here.ballots.prepares(here.view, accepted.block_hash)
        prepared = PreparedCertificate(here.view, accepted.block_hash, prepares)
        here.record = replace(here.record, prepared=prepared, committed=True)
        self._broadcast_vote(Commit(here.height, here.view, accepted.block_hash))
        return True

    patch.setattr(Replica, "_prepare", patched)


def _second_proposal(patch: pytest.MonkeyPatch) -> None:
    consider = HeightState.consider

    def patched(self: HeightState, proposal: Proposal, block: Block | None) -> None:
        if self.proposal is not None and self.proposal.block_hash != proposal.block_hash:
            self.proposal = None
            self.record = replace(self.record, accepted=None)
        consider(self, proposal, block)

    patch.setattr(HeightState, "consider", patched)


def _commits_of_several_views(patch: pytest.MonkeyPatch) -> None:
    def certificate(self: Ballots) -> Certificate | None:
        tally: dict[bytes, list[tuple[int, Seal]]] = {}
        for member, signed in sorted(self._slots[Commit].items()):
            assert isinstance(signed.message, Commit)
            seals = tally.setdefault(signed.message.block_hash, [])
            seals.append((signed.message.view, Seal(member, signed.signature)))
        height = next(iter(self._slots[Commit].values())).message.height if tally else 0
        for block_hash, found in tally.items():
            if len(found) >= self._validators.quorum:
                seals_only = tuple(seal for _, seal in found)
                return Certificate(height, max(view for view, _ in found), block_hash, seals_only)
        return None

    patch.setattr(Ballots, "certificate", certificate)


def _signatures_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("node.blocks.engine.authenticate", lambda *_: None)


def _certificate_unchecked_in_sync(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Engine, "_check_certificate", lambda *_: None)


BUGS: Final = (
    Bug(
        "quorum of 2f+1 with six validators",
        "rule 14: any two quorums share an honest validator",
        small_quorum,
        "S5",
        0,
        with_profile(
            FaultProfile(
                6, chaos_s=5, transactions=5, partitions=20, byzantine={"a": "equivocator"}
            )
        ),
        "n=6, an equivocator, partitions",
    ),
    Bug(
        "duplicate votes are counted",
        "rule 14: certificates count distinct validators",
        _copies_count,
        "S5",
        0,
        duplicate_commits,
        "two of four Commits arrive, each several times",
    ),
    Bug(
        "Commits from different views form a certificate",
        "rule 5: a quorum of Commits is for one view",
        _commits_of_several_views,
        "S5",
        0,
        mixed_views,
        "a block is prepared in two views, and one Commit from each arrives",
    ),
    Bug(
        "consensus signatures not verified",
        "rule 14: every message is signed by its validator",
        _signatures_unchecked,
        "S5",
        0,
        impersonated,
        "a Byzantine node votes in every validator's name",
    ),
    Bug(
        "prepared certificate lost in a view jump",
        "rule 4: the highest certificate is kept across view changes",
        _forgotten_at_a_jump,
        "S6",
        0,
        hidden_certificate,
        "two nodes prepare; a Byzantine node and a lagging node leave the view first",
    ),
    Bug(
        "ViewChange omits the prepared certificate",
        "rule 6: a ViewChange carries the highest prepared certificate",
        _view_change_without_proof,
        "S6",
        0,
        all_locked,
        "all nodes prepare, and no Commit arrives",
    ),
    Bug(
        "NewView picks the lowest view",
        "rule 8: a NewView proposes the block prepared in the highest view",
        _lowest_view_wins,
        "S6",
        0,
        two_certificates,
        "two blocks are prepared in two views, one by a node that is then isolated",
    ),
    Bug(
        "bare PrePrepare above view 0",
        "rule 3: proposals above view 0 come only in a NewView",
        _bare_proposal,
        "S6",
        0,
        bare_usurper,
        "all nodes prepare; the next primary sends a bare proposal",
    ),
    Bug(
        "NewView not validated",
        "rule 9: a NewView follows from a quorum of valid ViewChanges",
        _new_view_unchecked,
        "S6",
        0,
        unproven_usurper,
        "all nodes prepare; the next primary proposes its own block without proof",
    ),
    Bug(
        "late Prepares for an abandoned view are counted",
        "rule 4: a node prepares only in its current view",
        _late_prepares_count,
        "S4",
        0,
        prepares_too_late,
        "Prepares arrive after all nodes have left the view",
    ),
    Bug(
        "Commit sent before preparing",
        "rule 4: a Commit needs a quorum of Prepares",
        _commit_before_prepared,
        "live",
        0,
        all_locked,
        "all nodes commit without a certificate for their ViewChanges",
    ),
    Bug(
        "second proposal in a view is accepted",
        "rule 3: a node accepts one hash per height and view",
        _second_proposal,
        "S4",
        4,
        with_profile(FaultProfile(4, chaos_s=10, transactions=10, byzantine={"a": "equivocator"})),
        "an equivocator",
    ),
    Bug(
        "certificate not verified during catch-up",
        "rule 23: catch-up trusts only certificates",
        _certificate_unchecked_in_sync,
        "S1",
        0,
        false_source,
        "a Byzantine node serves its own block to a lagging node",
    ),
)
