"""Query criteria, each with an exact test and the index terms that find its candidate events."""

import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from types import MappingProxyType
from typing import Final, Literal, Protocol

from gateway.epcis.model.facets import PRODUCT, Facets, number_text

Term = tuple[str, str]
"""An index term: a facet and one of its values, or an empty value if the facet merely exists."""
Comparison = Literal["GT", "GE", "LT", "LE", "EQ"]
_COMPARE: Final[Mapping[str, Callable[[Decimal | int, Decimal | int], bool]]] = MappingProxyType(
    {"GT": operator.gt, "GE": operator.ge, "LT": operator.lt, "LE": operator.le, "EQ": operator.eq}
)


class Criterion(Protocol):
    """One condition of an EPCIS query."""

    def met(self, facets: Facets) -> bool:
        """Returns whether an event with these facets satisfies the criterion."""
        ...

    @property
    def terms(self) -> frozenset[Term] | None:
        """Index terms of which every matching event has one, or None if the index cannot help."""
        ...


@dataclass(frozen=True, slots=True)
class OneOf:
    """Matches if any of the facets has any of the values."""

    facets: tuple[str, ...]
    values: frozenset[str]

    def met(self, facets: Facets) -> bool:
        return any(
            not self.values.isdisjoint(facets.texts.get(each, frozenset())) for each in self.facets
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        return frozenset((facet, value) for facet in self.facets for value in self.values)


@dataclass(frozen=True, slots=True)
class Pattern:
    """An EPC pattern (`urn:epc:idpat:`) for all items of a product or company. `expression` matches
    canonical names, and `product` is their common prefix if that is a complete key."""

    expression: re.Pattern[str]
    product: str | None


@dataclass(frozen=True, slots=True)
class Matching:
    """Matches if any item in the facets equals one of the values or matches one of the patterns."""

    facets: tuple[str, ...]
    values: frozenset[str]
    patterns: tuple[Pattern, ...]

    def met(self, facets: Facets) -> bool:
        found = [name for each in self.facets for name in facets.texts.get(each, ())]
        return any(
            name in self.values or any(each.expression.match(name) for each in self.patterns)
            for name in found
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """A term per value and per pattern's product. Company patterns only require the facet."""
        wanted = [(facet, value) for facet in self.facets for value in self.values]
        for facet in self.facets:
            for pattern in self.patterns:
                product = pattern.product
                wanted.append((facet, "") if product is None else (PRODUCT + facet, product))
        return frozenset(wanted)


@dataclass(frozen=True, slots=True)
class Within:
    """Matches a location that equals one of the values or is a sublocation (`WD_readPoint`)."""

    facet: str
    values: frozenset[str]

    def met(self, facets: Facets) -> bool:
        return any(
            place == each or place.startswith(f"{each}/254/")
            for place in facets.texts.get(self.facet, ())
            for each in self.values
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """The terms for the locations themselves and for their sublocations."""
        facets = (self.facet, PRODUCT + self.facet)
        return frozenset((facet, each) for facet in facets for each in self.values)


@dataclass(frozen=True, slots=True)
class Exists:
    """Matches if the facet exists with any value."""

    facet: str

    def met(self, facets: Facets) -> bool:
        return self.facet in facets.present

    @property
    def terms(self) -> frozenset[Term] | None:
        return frozenset({(self.facet, "")})


@dataclass(frozen=True, slots=True)
class Compared:
    """Matches if any value of the facet compares true with any of the bounds. The values are
    numbers, or Unix milliseconds if `timed` is true."""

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
        """The bounds for numeric equality. Any other comparison only requires the facet."""
        if self.comparison == "EQ" and not self.timed:
            return frozenset((self.facet, number_text(Decimal(bound))) for bound in self.bounds)
        return frozenset({(self.facet, "")})


@dataclass(frozen=True, slots=True)
class EitherOf:
    """Matches if any of several criteria does, such as equality as text or as a number."""

    among: tuple[Criterion, ...]

    def met(self, facets: Facets) -> bool:
        return any(each.met(facets) for each in self.among)

    @property
    def terms(self) -> frozenset[Term] | None:
        wanted = [each.terms for each in self.among]
        found: frozenset[Term] = frozenset()
        for each in wanted:
            if each is None:
                return None
            found |= each
        return found
