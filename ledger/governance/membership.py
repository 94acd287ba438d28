"""Rules for validators: members announce their nodes, and votes admit and remove them (invariant 15
of docs/ledger.md).

The validators are in the state, and the header of a block names those of the next height, from
which on a change applies. Signed readiness shows that the nodes that will be needed are running;
`ledger.prepare` has checked its signatures. Must not know how votes are counted.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.genesis import NodeEntry
from chain.readiness import Readiness, SignedReadiness
from chain.validators import (
    VALIDATORS_MAX,
    Validator,
    Validators,
    ValidatorSet,
    quorum,
)
from ledger.authority import is_organization_suspended, organization_of
from ledger.queries import parameters_in, pending_activation
from ledger.request import BlockContext, Request
from ledger.schema.consortium import (
    NodeAnnounce,
    RulesActivate,
    Subject,
    ValidatorAdmit,
    ValidatorRemove,
)
from ledger.schema.identity import ORGANIZATION, VALIDATOR_SET
from ledger.state import EntryReader, EntryScanner

READY_HEIGHTS_MAX: Final = 1_000
"""How many blocks a ready node may be behind."""
READY_MS_MAX: Final = 600_000
"""How far the clock of a ready node may differ from block time, in either direction."""


def announce(request: Request, action: NodeAnnounce) -> None:
    """A member names its node. If it is a validator, it votes with the node's key from the next
    height on.

    In that case the node has to have caught up. Otherwise proof of possession of the key is enough:
    a node cannot connect and catch up before its certificate is on the chain.
    """
    if request.principal.kind != "administrator":
        raise Rejected("node.not_administrator", "node")
    assert request.organization is not None, "administrators act for their organization"
    member, node, said = request.organization, action.node, action.readiness.readiness
    if said.member != member:
        raise Rejected("readiness.other_member", "readiness.readiness.member")
    if said.consensus_key != node.consensus_key:
        raise Rejected("readiness.other_key", "readiness.readiness.consensus_key")
    if not _is_recent(said, request.block):
        raise Rejected("readiness.stale", "readiness.readiness.at_ms")
    validators = _validators(request.state)
    rotates = validators.key(member) not in {None, node.consensus_key}
    if rotates and not _is_caught_up(said, request.block):
        raise Rejected("readiness.stale", "readiness.readiness.height")
    check_nobody_elses(request.state, member, node, "node")
    entry = replace(organization_of(request.state, member), node=node)
    ORGANIZATION.put(request.state, member, entry=entry)
    if rotates:
        _seat(request, _without(validators, member), Validator(member, node.consensus_key))


def check_admissible(request: Request, member: str, field: str) -> None:
    """Refuses to admit a member that is a validator, is suspended or has no node, or when there are
    too many."""
    validators = _validators(request.state)
    if member in validators:
        raise Rejected("proposal.no_change", field)
    if is_organization_suspended(request.state, member):
        raise Rejected("validator.suspended", f"{field}.organization")
    if organization_of(request.state, member).node is None:
        raise Rejected("validator.no_node", f"{field}.organization")
    if validators.n >= VALIDATORS_MAX:
        raise Rejected("validator.too_many", field)


def check_removable(request: Request, member: str, field: str) -> None:
    """Refuses to remove a member that is no validator, and the last validator."""
    validators = _validators(request.state)
    if member not in validators:
        raise Rejected("proposal.no_change", field)
    if validators.n == 1:
        raise Rejected("validator.last", f"{field}.organization")


def count_ready(request: Request, subject: Subject, shown: Sequence[SignedReadiness]) -> int:
    """Counts the nodes in `shown` that are ready, of those that `subject` needs.

    Stale readiness is not counted, nor that of a node which lacks rules that are decided or
    proposed: it would stop. Readiness that is not needed is refused, so that the chain has none
    that proves nothing.
    """
    asked, version = _asked(request.state, subject), _version_needed(request.state, subject)
    ready: dict[str, bool] = {}
    for index, signed in enumerate(shown):
        said, field = signed.readiness, f"readiness[{index}].readiness"
        if said.member not in asked:
            raise Rejected("readiness.other_member", f"{field}.member")
        if said.consensus_key != asked[said.member]:
            raise Rejected("readiness.other_key", f"{field}.consensus_key")
        if said.member in ready:
            raise Rejected("readiness.repeated", f"{field}.member")
        ready[said.member] = (
            _is_recent(said, request.block)
            and _is_caught_up(said, request.block)
            and said.rules_version >= version
        )
    return sum(ready.values())


def admit(request: Request, subject: ValidatorAdmit, ready: int) -> None:
    """Makes the member a validator, if its node is ready."""
    node = organization_of(request.state, subject.organization).node
    assert node is not None, "check_admissible"
    if not ready:
        raise Rejected("validator.not_ready", "readiness")
    seats = _validators(request.state).validators
    _seat(request, seats, Validator(subject.organization, node.consensus_key))


def remove(request: Request, subject: ValidatorRemove, ready: int) -> None:
    """Removes a validator, if a quorum of the remaining ones is ready."""
    remaining = _without(_validators(request.state), subject.organization)
    if not subject.forced and ready < quorum(len(remaining)):
        raise Rejected("validator.not_ready", "readiness")
    _seat(request, remaining)


def check_upgraded(request: Request, subject: RulesActivate, ready: int) -> None:
    """Refuses an activation unless all validators have the rules, or a quorum if it is forced."""
    validators = _validators(request.state)
    if ready < (validators.quorum if subject.forced else validators.n):
        raise Rejected("rules.not_ready", "readiness")


def _version_needed(state: EntryReader, subject: Subject) -> int:
    if isinstance(subject, RulesActivate):
        return subject.version
    pending = pending_activation(state)
    return parameters_in(state).rules_version if pending is None else pending.version


def _asked(state: EntryReader, subject: Subject) -> Mapping[str, bytes]:
    """The members whose readiness `subject` needs, with the keys that will vote for them."""
    match subject:
        case ValidatorAdmit():
            node = organization_of(state, subject.organization).node
            assert node is not None, "check_admissible"
            return {subject.organization: node.consensus_key}
        case ValidatorRemove():
            remaining = _without(_validators(state), subject.organization)
            return {each.member: each.public_key for each in remaining}
        case RulesActivate():
            return {each.member: each.public_key for each in _validators(state)}
        case _:
            return {}


def _is_recent(said: Readiness, block: BlockContext) -> bool:
    return abs(block.timestamp_ms - said.at_ms) <= READY_MS_MAX


def _is_caught_up(said: Readiness, block: BlockContext) -> bool:
    return block.height - READY_HEIGHTS_MAX <= said.height <= block.height


def check_nobody_elses(state: EntryScanner, member: str, node: NodeEntry, field: str) -> None:
    """Refuses the key or certificate of another member's node. Validators vote with the keys of
    their nodes, so comparing nodes is enough."""
    for _, other in state.scan(ORGANIZATION.prefix, ORGANIZATION):
        if other.id == member or other.node is None:
            continue
        if other.node.consensus_key == node.consensus_key:
            raise Rejected("node.key_taken", f"{field}.consensus_key")
        if other.node.transport_certificate == node.transport_certificate:
            raise Rejected("node.certificate_taken", f"{field}.transport_certificate")


def _validators(state: EntryReader) -> ValidatorSet:
    """The validators of the next height, including changes of this block."""
    found = VALIDATOR_SET.get(state)
    assert found is not None, "genesis writes validators"
    return ValidatorSet(found.validators)


def _without(validators: ValidatorSet, member: str) -> tuple[Validator, ...]:
    return tuple(each for each in validators if each.member != member)


def _seat(request: Request, seats: Sequence[Validator], *more: Validator) -> None:
    validators = ValidatorSet((*seats, *more)).validators
    VALIDATOR_SET.put(request.state, entry=Validators(validators))
