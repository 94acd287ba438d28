"""Generic response types for paginated lists."""

from typing import Annotated, Any, Literal, cast

from msgspec import Meta, defstruct, field

from chain.codec import Record
from chain.types import HEX, PrincipalId
from ledger.schema.fields import CaseId
from ledger.schema.supply_fields import Gtin, ProductName

HexBytes = Annotated[bytes, Meta(extra=HEX)]
EventGaps = tuple[Literal["behind", "inherited", "rejected"], ...]


class Page[T](Record, frozen=True):
    """One page of a list. `next` is the token of the following page, or null on the last one."""

    items: tuple[T, ...]
    next: str | int | None


class GoodsPage[T](Page[T], frozen=True):
    """One page of a list about goods. `product_names` has the product name for each listed GTIN."""

    product_names: dict[Gtin, ProductName] = field(default_factory=dict)


class RecallPage[T](GoodsPage[T], frozen=True):
    """One page of recalls, patients or customers. `gaps` has `behind` if some may be missing,
    because this node may lack blocks or the organization may have queued capture jobs. A list
    of matched patients has `inherited` if a former member that the organization took over may have
    dispensed the goods. A list of customers has `rejected` if a job was dropped, or an outside sale
    was invalid."""

    gaps: EventGaps = ()


class AboutGoods(Record, frozen=True, kw_only=True):
    """A response that identifies goods. The node fills in `product_names` with the name of each
    GTIN in the response, except for products that have no name."""

    product_names: dict[Gtin, ProductName] = field(default_factory=dict)


class GoodsReport(AboutGoods, frozen=True, kw_only=True):
    """A response about the present state of goods. The node sets `current` to false while it is
    disconnected or catching up, and so could miss a recall."""

    current: bool = True


class Listed[T](Record, frozen=True):
    """A ledger entry with its ID."""

    id: HexBytes
    entry: T


def listed[T](name: str, entry: type[T], id_type: Any = CaseId) -> type[Listed[T]]:
    """Creates an API response type that pairs a ledger entry of the type `entry` with its ID. In
    JSON, the ID is in the field `id`, and the entry is in the field called `name`."""
    fields = [("id", id_type), ("entry", entry)]
    title = f"Listed{entry.__name__.removesuffix('Entry')}"
    created = defstruct(title, fields, bases=(Listed,), rename={"entry": name}, frozen=True)
    return cast("type[Listed[T]]", created)


def listed_task[T](name: str, entry: type[T]) -> type[Listed[T]]:
    """Like `listed`, for a list across patients. Each item also has `person`, the one ID under
    which the organization sees the patient, whichever of their IDs the entry is stored under."""
    title = f"{entry.__name__.removesuffix('Entry')}Task"
    fields = [("person", PrincipalId | None, None)]
    created = defstruct(title, fields, bases=(listed(name, entry),), frozen=True)
    return cast("type[Listed[T]]", created)
