"""Determines and verifies what a new view must propose (rules 8 and 9 of
docs/internals/consensus.md).

The engine verifies signatures. This module checks that there are enough of them, from the right
validators and for the right view.
"""

from collections.abc import Iterable

from chain.validators import ValidatorSet
from consensus.messages import NewView, PreparedCertificate, SignedViewChange, ViewChange


def is_valid_view_change(view_change: ViewChange, height: int, validators: ValidatorSet) -> bool:
    """Returns whether `view_change` is for `height`, and any block that it reports as prepared is
    backed by the votes of a quorum in an earlier view."""
    if view_change.height != height:
        return False
    prepared = view_change.prepared
    return prepared is None or (
        prepared.view < view_change.view and _has_quorum(prepared, validators)
    )


def highest_prepared(view_changes: Iterable[SignedViewChange]) -> PreparedCertificate | None:
    """Returns proof of the block that a new primary must propose again, or None if any block will
    do."""
    certificates = [
        signed.view_change.prepared
        for signed in view_changes
        if signed.view_change.prepared is not None
    ]
    # A decided block was prepared by a quorum, and any quorum of ViewChanges shares an honest
    # validator with that quorum. By induction, every certificate from that view on names the same
    # block, so the highest one preserves the decision (PBFT §4.4 and §4.5.1).
    return max(certificates, key=lambda certificate: certificate.view, default=None)


def is_valid_new_view(new_view: NewView, validators: ValidatorSet) -> bool:
    """Returns whether `new_view` has a quorum of distinct ViewChanges, all valid and for its view,
    and proposes the block they require (rule 9). The caller checks the sender and the block."""
    senders = {signed.sender for signed in new_view.view_changes}
    if len(senders) != len(new_view.view_changes) or len(senders) < validators.quorum:
        return False
    for signed in new_view.view_changes:
        if signed.sender not in validators or signed.view_change.view != new_view.view:
            return False
        if not is_valid_view_change(signed.view_change, new_view.height, validators):
            return False
    required_certificate = highest_prepared(new_view.view_changes)
    return required_certificate is None or required_certificate.block_hash == new_view.block_hash


def _has_quorum(prepared: PreparedCertificate, validators: ValidatorSet) -> bool:
    senders = {prepare.sender for prepare in prepared.prepares}
    return (
        len(senders) == len(prepared.prepares)
        and all(sender in validators for sender in senders)
        and len(senders) >= validators.quorum
    )
