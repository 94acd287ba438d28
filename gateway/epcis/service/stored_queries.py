"""The stored form and API representation of named queries and subscriptions (EPCIS 2.0 §12.7)."""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec
from chain.exact_json import Value, parse
from chain.types import Milliseconds, PrincipalId, Unsigned
from client.redacted import Redacted
from gateway.core.webhooks import TARGET_CHARACTERS_MAX
from gateway.epcis.model.documents import EpcFormat, instant
from gateway.epcis.model.query import Query, QueryContext, from_document
from gateway.epcis.model.schedule import Schedule, schedule_of

QUERY_BYTES_MAX: Final = 1 << 16
NAME: Final = r"^[A-Za-z0-9_.~-]{1,64}\Z"
RESERVED: Final = frozenset({"SimpleEventQuery", "SimpleMasterDataQuery", ".", ".."})
SUBSCRIPTION_ID_BYTES: Final = 16
TOKEN_CHARACTERS_MAX: Final = 512

Name = Annotated[str, Meta(pattern=NAME)]
Text = Annotated[str, Meta(max_length=TARGET_CHARACTERS_MAX)]


class NamedQuery(Redacted, frozen=True):
    """A stored named query. `document` is its definition in canonical JSON."""

    name: Name
    caller: PrincipalId
    created_ms: Milliseconds
    document: Annotated[bytes, Meta(max_length=QUERY_BYTES_MAX)]

    def definition(self) -> dict[str, Value]:
        found = parse(self.document)
        assert isinstance(found, dict), "a stored query must be a JSON object"
        return found

    def query(self, this_year: int) -> Query:
        return from_document(self.definition(), QueryContext(this_year))

    def to_json(self) -> dict[str, Value]:
        return {
            "name": self.name,
            "query": self.definition(),
            "createdAt": instant(self.created_ms),
        }


class Subscription(Redacted, frozen=True):
    """A stored webhook subscription. An empty `schedule` means immediate delivery.

    `sent` is the sequence number of the last event handled, and `sent_ms` is when that event was
    committed. If the network loses blocks and reuses the number, the differing time reveals it.
    Events committed before `initial_ms` are skipped. `notified_ms` is the time of the last
    confirmed delivery, or None. The subscription ends with the `term` of its `caller`.
    """

    id: Annotated[bytes, Meta(min_length=SUBSCRIPTION_ID_BYTES, max_length=SUBSCRIPTION_ID_BYTES)]
    query: Name
    caller: PrincipalId
    created_ms: Milliseconds
    target: Text
    signature_token: Annotated[str, Meta(max_length=TOKEN_CHARACTERS_MAX)]
    report_if_empty: bool
    schedule: dict[Text, Text]
    initial_ms: Milliseconds
    epc_format: EpcFormat
    sent: Unsigned
    sent_ms: Milliseconds
    notified_ms: Milliseconds | None
    term: Unsigned = 0

    def times(self) -> Schedule | None:
        """Returns the parsed delivery schedule, or None if events are delivered immediately."""
        return schedule_of(self.schedule, "schedule") if self.schedule else None

    def to_json(self) -> dict[str, Value]:
        """Returns the subscription's API representation, without the secret that signs its
        deliveries."""
        found: dict[str, Value] = {
            "subscriptionID": self.id.hex(),
            "queryName": self.query,
            "dest": self.target,
            "createdAt": instant(self.created_ms),
            "initialRecordTime": instant(self.initial_ms),
            "reportIfEmpty": self.report_if_empty,
            "epcFormat": self.epc_format,
        }
        if self.notified_ms is not None:
            found["lastNotifiedAt"] = instant(self.notified_ms)
        if self.schedule:
            found["schedule"] = dict[str, Value](self.schedule)
        else:
            found["stream"] = True
        return found


NAMED_QUERY: Final = Codec[NamedQuery](NamedQuery, name="named_query", bytes_max=1 << 17)
SUBSCRIPTION: Final = Codec[Subscription](Subscription, name="subscription", bytes_max=1 << 14)
