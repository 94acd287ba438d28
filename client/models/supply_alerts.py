"""Responses about supply chain alerts, and about attempts that suggest fraud."""

from typing import Literal

from chain.codec import Record
from chain.types import Height, MemberId, Milliseconds, PrincipalId, TransactionId, Unsigned
from client.models.paging import GoodsReport

SupplyAlertKind = Literal[
    "recall.held",
    "recall.incoming",
    "recall.outgoing",
    "recall.dispensed",
    "recall.exported",
    "recall.unclear",
    "export.reported",
    "export.taken_in",
    "intake.contested",
    "intake.upheld",
    "shipment.overdue",
    "shipment.incomplete",
    "shipment.corrected",
    "shipment.unbacked",
    "shipment.unannounced",
    "lot.expired",
    "lot.expires_within_30_days",
    "lot.expires_within_90_days",
    "quarantine",
    "excursion",
    "excursion.destroy",
    "suspect",
    "suspect.not_held",
    "verification",
    "stock.low",
    "stock.uncertain",
    "notice.shortage",
    "notice.offer",
    "notice.need",
]
"""The kind of an alert. Those that need explaining are:

- `recall.…`: how recalled goods affect the member. `recall.dispensed` and `recall.exported` last
  until it acknowledges the recall. `recall.unclear` means that the node cannot tell, for example
  because the member has goods of the product whose lot is unknown.
- `export.reported`: goods that the member has shipped out of the consortium in the last 30 days
  were held, or have been held since. The details are the members that reported a problem.
- `export.taken_in`: in the last 30 days, another member brought back goods that this one had
  shipped out of the consortium
- `intake.contested`: an open claim, shown to both members and to regulators. The details are the
  claimant, the members that took the goods in first, and the first item in conflict.
- `shipment.incomplete`: a part of a delivery was received, and the rest is missing. A delivery from
  outside the consortium has its receiver as both sender and receiver.
- `shipment.corrected`: in the last 30 days, the sender in the details withdrew a shipping to the
  member, or added or withdrew an earlier event about its goods
- `shipment.unbacked`: the members in the details shipped more of a lot than they got. If the
  details end with an item, it is disputed. They, the members that have or expect the goods, the
  manufacturer and regulators see the alert.
- `shipment.unannounced`: a member received goods that no one had shipped to it, and the grace
  period is over. These alerts come from the same blocks as the attempts.
- `quarantine`: the member in the details has quarantined the goods. It is also the member itself if
  a report has stopped all that it has of a lot.
- `stock.low`: the member has less than seven days of supply
- `stock.uncertain`: the latest count of a lot was unclear or found goods, or the member has given
  out more packs than it had
- `notice.…`: a shortage of a medicine that the member uses, an offer of one that it needs or is low
  on, or another member's need for one that would otherwise expire in this member's stock

`intake.upheld` and `suspect.not_held` are reserved, and never occur.
"""


class RejectedAttempt(Record, frozen=True):
    """An event that suggests counterfeit or misused goods, and that nothing explained within the
    grace period. `kind` starts with `rejected.`, `code` names the broken rule, and `things` are the
    affected goods."""

    transaction: TransactionId
    height: Height
    index: Unsigned
    timestamp_ms: Milliseconds
    organization: MemberId
    sender: PrincipalId
    kind: str
    code: str
    field: str
    things: tuple[str, ...]


class SupplyAlert(Record, frozen=True):
    """A supply chain problem that needs attention, such as a recall or an overdue shipment.

    `subject` identifies what the alert is about. Depending on `kind`, it is a shipment number, the
    identifier of a lot or of blocked goods, or the hex ID of a recall, a claim, a suspect report or
    a request to verify a pack. `details` lists some of the affected lots, items or members.
    `since_ms` is when the problem began or, for an upcoming expiry, when the goods expire. If the
    subject is a shipment, `goods` has the lots that have yet to arrive.
    """

    kind: SupplyAlertKind
    subject: str
    since_ms: Milliseconds
    details: tuple[str, ...]
    goods: tuple[str, ...] = ()


class SupplyAlerts(GoodsReport, frozen=True):
    """An organization's open `alerts`, and all members' `attempts` since block `from_height`,
    oldest first. The `shipment.unannounced` alerts come from the same blocks.

    By default, there is one page with each member's latest attempts of the last 30 days.
    `truncated` is true if some member has too many findings for that. Pass a height as `from` to
    get all attempts since. `next` is then the `from` of the next page, or null on the last one.

    The most serious alerts come first. Unless `next_alerts` is null, pass it as `after` to get more
    of them, even if this page has none.
    """

    organization: MemberId
    attempts: tuple[RejectedAttempt, ...]
    alerts: tuple[SupplyAlert, ...]
    from_height: Height
    next: Height | None
    next_alerts: str | None
    truncated: bool = False
