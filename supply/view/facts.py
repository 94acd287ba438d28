"""The input of the view: what members have committed, in the form that the rules need.

`supply.view.conversion` makes facts from ledger actions. The view gives each its `number`, which is
its place in commit order.
"""

from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct

ONE: Final = 1_000_000
"""One pack or unit. Amounts are whole millionths."""

StepName: TypeAlias = Literal[
    "commission",
    "pack",
    "unpack",
    "ship",
    "export",
    "receive",
    "store",
    "return",
    "void",
    "dispense",
    "sell",
    "administer",
    "dose",
    "transform",
    "destroy",
    "write_off",
    "count",
    "observe",
]
"""What an event does. `dose` gives a part of an item, which stays where it is."""
USES: Final[tuple[StepName, ...]] = ("export", "dispense", "sell", "administer", "dose")
"""The steps that give goods to a patient, a ward or a customer outside the consortium."""
ARRIVALS: Final[tuple[StepName, ...]] = ("receive", "return", "void")

DecisionKind: TypeAlias = Literal[
    "quarantine", "lift", "suspect", "genuine", "release", "condemn", "amend"
]
"""`release` and `condemn` are the manufacturer's two answers to a temperature excursion."""


class Quantity(NamedTuple):
    """An amount of a lot without serial numbers. The unit of pieces is empty."""

    lot: str
    amount: int
    unit: str = ""


class Reading(NamedTuple):
    """The lowest and highest temperature of a period, in millidegrees Celsius."""

    from_ms: int
    to_ms: int
    min_mc: int
    max_mc: int
    device: str = ""


class Limits(NamedTuple):
    """A product's temperature range, how long it may be outside that, and how long unmeasured."""

    low_mc: int
    high_mc: int
    excursion_ms_max: int
    gap_ms_max: int | None = None

    def is_exceeded_by(self, reading: Reading) -> bool:
        return reading.min_mc < self.low_mc or reading.max_mc > self.high_mc


class EventId(NamedTuple):
    """Each member has its own space of event IDs. `key` is a hash of one, and of the event's
    content, because an error declaration must match both."""

    member: str
    key: bytes


class Committed(Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True, gc=False):
    """What all facts have. `event` is the chain's number of the event that the fact comes from."""

    member: str
    committed_ms: int
    number: int = 0
    event: int = 0


class Event(Committed, frozen=True, kw_only=True):
    """An EPCIS event. `at_ms` is when it happened, and `tries` counts its earlier tries.

    `parent` is the container that it fills or empties. `other` is the receiver of a shipping or of
    a sender's voiding, and otherwise the sender. The events of one transformation have the same
    `job`, and the parts of a divided event the same `whole`. `content_hash` names it in a claim.
    """

    key: bytes
    at_ms: int
    step: StepName
    items: tuple[str, ...] = ()
    quantities: tuple[Quantity, ...] = ()
    parent: str = ""
    outputs: tuple[str, ...] = ()
    output_quantities: tuple[Quantity, ...] = ()
    lot_number: str = ""
    expires_ms: int = 0
    other: str = ""
    due_ms: int = 0
    job: str = ""
    whole: bytes = b""
    content_hash: bytes = b""
    readings: tuple[Reading, ...] = ()
    device_change: Literal["", "attach", "detach"] = ""
    devices: tuple[str, ...] = ()
    tries: int = 0

    is_misdated: bool = False
    """It is dated in the future, so `at_ms` is its commit time."""
    reports_problem: bool = False
    names_patient: bool = False
    """Recalls list its patient whatever its step is, such as a ward's own term for an implant."""
    releases: bool = False
    is_returned: bool = False
    """The goods are marked as returned."""
    is_loss: bool = False
    """It writes off a loss or a sample, and so does not say which goods are gone."""
    is_found: bool = False
    """It returns goods that had been lost or written off."""
    is_on_ward: bool = False
    is_assembly: bool = False
    """It puts parts together (an EPCIS association), and so makes a product, not a case."""
    is_refusal: bool = False
    """It is the receiver's voiding of a delivery."""
    is_intake: bool = False
    """It comes from the file of a supplier outside the consortium."""
    is_recording: bool = False
    failed_right: str = ""
    has_foreign_parent: bool = False
    is_from_observer: bool = False
    """Its member is a carrier or a regulator."""
    may_wait: bool = False
    is_trial: bool = False
    """It is only being tried against the present, so its first try is its last."""
    is_from_old_rules: bool = False
    """Version 1 of the ledger's rules has accepted it, so it is never blamed."""

    @property
    def id(self) -> EventId:
        return EventId(self.member, self.key)

    @property
    def is_unsellable(self) -> bool:
        return self.is_returned or self.reports_problem


class Withdrawal(Committed, frozen=True, kw_only=True):
    """An error declaration for the member's event `key`. `own_key` is that of the declaration."""

    key: bytes
    own_key: bytes
    only_recording: bool = False


class Replacement(Committed, frozen=True, kw_only=True):
    """Says that the member's recording `key` has now been sent again, and accepted."""

    key: bytes


class Strike(Committed, frozen=True, kw_only=True):
    """A regulator's decision that `events` count as never sent."""

    events: tuple[EventId, ...]


class ClaimDecision(Committed, frozen=True, kw_only=True):
    """A regulator's decision on the contested intake of `claimant` with the hash `claim`. If it is
    upheld, the view fills in the `rivals`, and strikes them."""

    claimant: str
    claim: bytes
    is_upheld: bool
    rivals: tuple[EventId, ...] = ()


class Registration(Committed, frozen=True, kw_only=True):
    """The terms of a `product`, which apply to the facts that are committed after them."""

    product: str
    limits: Limits | None = None
    packs_expire: bool = False
    shelf_life_ms: int | None = None
    allows_intake: bool = False


class StatedLot(NamedTuple):
    """`unit` is None if only packs were made, and `expires_ms` is 0 if no date was given."""

    lot: str
    unit: str | None
    expires_ms: int


class LotStatement(Committed, frozen=True, kw_only=True):
    """What the event `key` says about the lots that it makes. It is a fact of its own, because a
    lot's unit and date go by commit order."""

    key: bytes
    lots: tuple[StatedLot, ...]
    is_intake: bool = False


class DeviceReport(Committed, frozen=True, kw_only=True):
    """Says that a `device` has measured from `at_ms` to `until_ms`. It is a fact of its own,
    because a logger is often read after its goods have moved on."""

    device: str
    at_ms: int
    until_ms: int


class Decision(Committed, frozen=True, kw_only=True):
    """A person's decision about an item, lot or product. It takes effect when it is committed.

    `acts_for` has its member, and the former members that this one had succeeded by then. A lift
    ends the quarantine of `organization`. A `genuine` counts only if it `is_from_quality_unit`.
    """

    kind: DecisionKind
    subject: str
    acts_for: tuple[str, ...]
    is_from_regulator: bool = False
    organization: str = ""
    reason: str = ""
    expires_ms: int = 0
    is_from_quality_unit: bool = True
    has_regulator: bool = False
    """The consortium had a regulator, who could decide in place of an interested manufacturer."""
    tries: int = 0
    has_taken_effect: bool = False
    lifted: str = ""
    """The kind of hold that an earlier try of a lift has ended. Later tries end no other."""


class Recall(Committed, frozen=True, kw_only=True):
    """Adds the packs, lots and products in `scope` to a recall."""

    recall: bytes
    scope: tuple[str, ...]
    follows_outputs: bool = True
    is_from_regulator: bool = False


class RecallLift(Committed, frozen=True, kw_only=True):
    """Ends a recall as a mistake."""

    recall: bytes


Fact: TypeAlias = (
    Event
    | Withdrawal
    | Replacement
    | Strike
    | ClaimDecision
    | Registration
    | LotStatement
    | DeviceReport
    | Decision
    | Recall
    | RecallLift
)


class BlockFacts(Struct, frozen=True):
    """The facts of one block, in commit order."""

    height: int
    block_hash: bytes
    facts: tuple[Fact, ...]
