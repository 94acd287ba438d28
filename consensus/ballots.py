"""The votes received at one height. Only each validator's latest vote of each kind is kept.

This module only counts; rules 4 to 9 of docs/internals/consensus.md act on the counts. A
conflicting vote in the same view is ignored here and detected by `consensus.evidence`.
"""

from typing import Final

from chain.certificate import Certificate, Commit, Seal
from chain.validators import ValidatorSet
from consensus.messages import NewView, Prepare, Signed, SignedPrepare, SignedViewChange, ViewChange

Vote = Prepare | Commit | ViewChange
_KINDS: Final = (Prepare, Commit, ViewChange)
_WITH_HASH: Final = (Prepare, Commit)
BALLOTS_PER_VALIDATOR_MAX: Final = len(_KINDS)


class Ballots:
    """Counts votes. Stores each validator's highest view and its latest vote of each kind."""

    def __init__(self, validators: ValidatorSet) -> None:
        self._validators = validators
        self._slots: dict[type[Vote], dict[str, Signed]] = {kind: {} for kind in _KINDS}
        self._views: dict[str, int] = {}
        self._highest_view = -1

    def observe_view(self, member: str, view: int) -> None:
        """Records that a signed message shows `member` to be in `view` or a later one."""
        if member in self._validators and view > self._views.get(member, -1):
            self._views[member] = view
            self._highest_view = max(self._highest_view, view)

    def observe_new_view(self, sender: str, new_view: NewView) -> None:
        """Records that `sender`, and each validator whose ViewChange is in `new_view`, has reached
        the view that `new_view` starts."""
        self.observe_view(sender, new_view.view)
        for nested in new_view.view_changes:
            view_change = nested.view_change
            if view_change.height == new_view.height and view_change.view == new_view.view:
                self.observe_view(nested.sender, view_change.view)

    def add(self, signed: Signed) -> None:
        """Stores a vote unless the sender already has one of that kind in the same or a later
        view."""
        message = signed.message
        assert isinstance(message, _KINDS), "only votes can be counted"
        if signed.sender not in self._validators:
            return
        self.observe_view(signed.sender, message.view)
        slots = self._slots[type(message)]
        previous = slots.get(signed.sender)
        # Strictly `<`: the first vote in a view counts, whatever an equivocator sends later.
        if previous is None or _view(previous) < message.view:
            slots[signed.sender] = signed

    def vote(self, kind: type[Vote], member: str) -> Signed | None:
        return self._slots[kind].get(member)

    def view_of(self, member: str) -> int | None:
        """Returns the highest view seen in any message from `member` at this height."""
        return self._views.get(member)

    def others_at(self, view: int, me: str) -> int:
        """Counts the validators other than `me` that are in `view` or higher."""
        return sum(at >= view for member, at in self._views.items() if member != me)

    def views_above(self, view: int, me: str) -> list[int]:
        """Returns each view above `view` that a validator other than `me` is in, sorted."""
        if self._highest_view <= view:
            return []
        return sorted(at for member, at in self._views.items() if at > view and member != me)

    def prepares(self, view: int, block_hash: bytes) -> tuple[SignedPrepare, ...]:
        """Returns the Prepares for `block_hash` in `view`, ordered by validator."""
        return tuple(
            SignedPrepare(member, signed.signature)
            for member, signed in sorted(self._slots[Prepare].items())
            if _votes_for(signed, view, block_hash)
        )

    def voters(self, kind: type[Prepare | Commit], view: int, block_hash: bytes) -> set[str]:
        """Returns the validators that cast a vote of `kind` for `block_hash` in `view`."""
        slots = self._slots[kind]
        return {member for member, signed in slots.items() if _votes_for(signed, view, block_hash)}

    def view_changes(self, view: int) -> tuple[SignedViewChange, ...]:
        """Returns the ViewChanges for exactly `view`, ordered by validator."""
        return tuple(
            SignedViewChange(member, signed.message, signed.signature)
            for member, signed in sorted(self._slots[ViewChange].items())
            if isinstance(signed.message, ViewChange) and signed.message.view == view
        )

    def prepared_view(self, member: str) -> int | None:
        """Returns the highest view in which the Commit or ViewChange of `member` shows that it saw
        a quorum of Prepare votes for a block, or None."""
        commit, change = self.vote(Commit, member), self.vote(ViewChange, member)
        views = [] if commit is None else [_view(commit)]
        if change and isinstance(change.message, ViewChange) and change.message.prepared:
            views.append(change.message.prepared.view)
        return max(views, default=None)

    def prepared_hashes(self) -> frozenset[bytes]:
        """Returns the hashes of the blocks that stored ViewChange messages report as prepared."""
        return frozenset(
            signed.message.prepared.block_hash
            for signed in self._slots[ViewChange].values()
            if isinstance(signed.message, ViewChange) and signed.message.prepared is not None
        )

    def certificate(self) -> Certificate | None:
        """Returns a certificate if a quorum sent Commits for the same view and block (rule 5)."""
        commits = self._slots[Commit]
        if len(commits) < self._validators.quorum:
            return None
        # Tally by the whole Commit so that votes from different views never add up (rule 5). Sort
        # the seals because `check_certificate` rejects any other order.
        tally: dict[Commit, list[Seal]] = {}
        for member, signed in sorted(commits.items()):
            if isinstance(signed.message, Commit):
                tally.setdefault(signed.message, []).append(Seal(member, signed.signature))
        for commit, seals in tally.items():
            if len(seals) >= self._validators.quorum:
                return Certificate(commit.height, commit.view, commit.block_hash, tuple(seals))
        return None

    def __len__(self) -> int:
        return sum(map(len, self._slots.values()))


def _view(signed: Signed) -> int:
    return signed.message.view


def _votes_for(signed: Signed, view: int, block_hash: bytes) -> bool:
    message = signed.message
    return (
        isinstance(message, _WITH_HASH)
        and message.view == view
        and message.block_hash == block_hash
    )
