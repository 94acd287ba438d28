"""The conditions of an EPCIS query, which test an event's facets (searchable fields).

Each condition also supplies (field, value) pairs, which find candidate events in the event index.
"""

import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Final, Literal, Protocol

from gateway.epcis.model.facets import PRODUCT, Facets, number_text

Term = tuple[str, str]
"""An index term: a (field name, value) pair. An empty value means only that the field exists."""
Comparison = Literal["GT", "GE", "LT", "LE", "EQ"]
_COMPARE: Final[Mapping[str, Callable[[Decimal | int, Decimal | int], bool]]] = frozendict(
    {"GT": operator.gt, "GE": operator.ge, "LT": operator.lt, "LE": operator.le, "EQ": operator.eq}
)


class Criterion(Protocol):
    """One condition of an EPCIS query."""

    def met(self, facets: Facets) -> bool:
        """Returns whether an event satisfies the criterion, given its searchable fields."""
        ...

    @property
    def terms(self) -> frozenset[Term] | None:
        """The (field, value) pairs to look up in the event index, of which every matching event has
        at least one. None if the index cannot narrow the search."""
        ...


@dataclass(frozen=True, slots=True)
class OneOf:
    """Matches an event if any of the fields named in `facets` has one of the `values`."""

    facets: tuple[str, ...]
    values: frozenset[str]

    def met(self, facets: Facets) -> bool:
        return any(
            not self.values.isdisjoint(facets.texts.get(facet, frozenset()))
            for facet in self.facets
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        return frozenset((facet, value) for facet in self.facets for value in self.values)


@dataclass(frozen=True, slots=True)
class Pattern:
    """An EPC pattern (`urn:epc:idpat:`) for all items of a product or company. `expression` is a
    regex for identifiers such as `01/GTIN/21/SERIAL`. `product` is `01/GTIN`, or None if the
    pattern covers several products."""

    expression: re.Pattern[str]
    product: str | None


@dataclass(frozen=True, slots=True)
class Matching:
    """Matches an event if a field named in `facets` has one of `values` or matches `patterns`."""

    facets: tuple[str, ...]
    values: frozenset[str]
    patterns: tuple[Pattern, ...]

    def met(self, facets: Facets) -> bool:
        found = [name for facet in self.facets for name in facets.texts.get(facet, ())]
        return any(
            name in self.values or any(pattern.expression.match(name) for pattern in self.patterns)
            for name in found
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """The (field, value) pairs to look up in the event index. If an EPC pattern covers several
        products, the value is empty, which finds every event that has the field."""
        wanted = [(facet, value) for facet in self.facets for value in self.values]
        for facet in self.facets:
            for pattern in self.patterns:
                product = pattern.product
                wanted.append((facet, "") if product is None else (PRODUCT + facet, product))
        return frozenset(wanted)


@dataclass(frozen=True, slots=True)
class Within:
    """Matches an event that happened at one of the locations in `values` or at one of their
    sublocations, for query parameters such as `WD_readPoint` ("with descendants")."""

    facet: str
    values: frozenset[str]

    def met(self, facets: Facets) -> bool:
        return any(
            place == wanted or place.startswith(f"{wanted}/254/")
            for place in facets.texts.get(self.facet, ())
            for wanted in self.values
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """The (field, value) pairs that find events at these locations, or within them, in the
        index."""
        facets = (self.facet, PRODUCT + self.facet)
        return frozenset((facet, wanted) for facet in facets for wanted in self.values)


@dataclass(frozen=True, slots=True)
class Exists:
    """Matches an event that has the field `facet`, whatever its value."""

    facet: str

    def met(self, facets: Facets) -> bool:
        return self.facet in facets.present

    @property
    def terms(self) -> frozenset[Term] | None:
        return frozenset({(self.facet, "")})


@dataclass(frozen=True, slots=True)
class Compared:
    """Matches an event by comparing its field `facet` with `bounds`, using an operator such as `GT`
    (`comparison`). It is enough for one value and one bound to pass. Values are numbers, or Unix
    milliseconds if `timed` is true."""

    facet: str
    comparison: Comparison
    bounds: tuple[Decimal | int, ...]
    timed: bool

    def met(self, facets: Facets) -> bool:
        values: list[Decimal] | list[int] = (
            facets.times.get(self.facet, []) if self.timed else facets.numbers.get(self.facet, [])
        )
        compare = _COMPARE[self.comparison]
        return any(compare(value, bound) for value in values for bound in self.bounds)

    @property
    def terms(self) -> frozenset[Term] | None:
        """The (field, value) pairs to look up in the event index. A test for numeric equality looks
        up the exact values. Any other comparison looks up every event that has the field."""
        if self.comparison == "EQ" and not self.timed:
            return frozenset((self.facet, number_text(Decimal(bound))) for bound in self.bounds)
        return frozenset({(self.facet, "")})


@dataclass(frozen=True, slots=True)
class EitherOf:
    """Matches an event that satisfies at least one of the criteria in `among`."""

    among: tuple[Criterion, ...]

    def met(self, facets: Facets) -> bool:
        return any(criterion.met(facets) for criterion in self.among)

    @property
    def terms(self) -> frozenset[Term] | None:
        wanted = [criterion.terms for criterion in self.among]
        found: frozenset[Term] = frozenset()
        for alternative in wanted:
            if alternative is None:
                return None
            found |= alternative
        return found
