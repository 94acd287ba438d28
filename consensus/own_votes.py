"""Detects votes signed with this node's key that its record lacks (rule 28 of
docs/internals/consensus.md).

Every vote is recorded before it is sent, so a missing vote means that the record is out of date or
that another node has the key. The record keeps only the latest vote of each kind, so votes from
lower views are ignored. Replaying a vote that this node really cast cannot cause a false alarm.
"""

from collections.abc import Iterator
from typing import Any

from chain.certificate import Certificate, Commit
from consensus.messages import (
    Message,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    Status,
    ViewChange,
)
from consensus.votes import VoteRecord


def votes_of(member: str, signed: Signed) -> Iterator[Message]:
    """Yields the votes by `member` that the message `signed` contains: the message itself, and any
    for the same height that are nested in a ViewChange or NewView."""
    message = signed.message
    if signed.sender == member:
        yield message
    match message:
        case ViewChange(height=height, prepared=prepared):
            yield from _prepares_of(member, height, prepared)
        case NewView(height=height, view_changes=view_changes):
            for quoted in view_changes:
                # A Byzantine sender can quote a ViewChange that was signed at another height.
                if quoted.sender == member and quoted.view_change.height == height:
                    yield quoted.view_change
                yield from _prepares_of(member, height, quoted.view_change.prepared)
        case _:
            pass


def _prepares_of(
    member: str, height: int, prepared: PreparedCertificate | None
) -> Iterator[Prepare]:
    if prepared is not None and any(prepare.sender == member for prepare in prepared.prepares):
        yield Prepare(height, prepared.view, prepared.block_hash)


def sealed_by(member: str, certificate: Certificate) -> Iterator[Commit]:
    """Yields the Commit vote of `member` if the certificate contains one."""
    if member in certificate.signers and not certificate.is_recovery:
        yield Commit(certificate.height, certificate.view, certificate.block_hash)


def rules_out(record: VoteRecord, vote: Message) -> bool:
    """Returns whether this node's vote `record` proves that it did not cast `vote`."""
    assert record.height == vote.height, "the vote record and the vote must have the same height"
    match vote:
        case PrePrepare() | NewView():
            proposal = record.proposal
            return _is_missing(vote, None if proposal is None else proposal.message, record.view)
        case Prepare():
            return _is_missing(vote, record.accepted, record.view)
        case Commit():
            committed = record.prepared if record.committed else None
            return _is_missing(vote, committed, 0 if committed is None else committed.view)
        case ViewChange():
            asked = None if record.view_change is None else record.view_change.message
            return (
                asked is None
                or vote.view > asked.view
                or (vote.view == asked.view and vote != asked)
            )
        case Status():
            return False


def _is_missing(
    vote: PrePrepare | NewView | Prepare | Commit, latest: Any, known_from: int
) -> bool:
    """Returns whether `vote`, signed with this node's key, should be in the vote record but is not.
    `latest` is the recorded vote of the same kind. Returns False for views below `known_from`,
    which the vote record does not cover."""
    is_latest = latest is not None and (latest.view, latest.block_hash) == (
        vote.view,
        vote.block_hash,
    )
    return vote.view >= known_from and not is_latest
