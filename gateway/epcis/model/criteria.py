"""The conditions of a query: how an event meets one, and by which terms the index finds
candidates."""

import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from types import MappingProxyType
from typing import Final, Literal, Protocol

from gateway.epcis.model.facets import PRODUCT, Facets, number_text

Term = tuple[str, str]
"""A facet and one of its values; with an empty value, that the facet exists."""
Comparison = Literal["GT", "GE", "LT", "LE", "EQ"]
_COMPARE: Final[Mapping[str, Callable[[Decimal | int, Decimal | int], bool]]] = MappingProxyType(
    {
        "GT": operator.gt,
        "GE": operator.ge,
        "LT": operator.lt,
        "LE": operator.le,
        "EQ": operator.eq,
    }
)


class Criterion(Protocol):
    """`terms`: an event that meets the criterion has one of these in the index; None if the index
    cannot help."""

    def met(self, facets: Facets) -> bool:
        """True if an event with these facets meets it."""
        ...

    @property
    def terms(self) -> frozenset[Term] | None:
        """See the class."""
        ...


@dataclass(frozen=True, slots=True)
class OneOf:
    """One of the facets has one of the values."""

    facets: tuple[str, ...]
    values: frozenset[str]

    def met(self, facets: Facets) -> bool:
        """True if one of them does."""
        return any(
            not self.values.isdisjoint(facets.texts.get(each, frozenset())) for each in self.facets
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """One for every value."""
        return frozenset((facet, value) for facet in self.facets for value in self.values)


@dataclass(frozen=True, slots=True)
class Pattern:
    """A pattern for items: a product with any serial number, or any item of a company
    (`urn:epc:idpat:`). `expression` matches canonical names; `product` is their common prefix if
    that is a whole key."""

    expression: re.Pattern[str]
    product: str | None


@dataclass(frozen=True, slots=True)
class Matching:
    """One of the facets, which contain items, has one of the values or matches one of the
    patterns."""

    facets: tuple[str, ...]
    values: frozenset[str]
    patterns: tuple[Pattern, ...]

    def met(self, facets: Facets) -> bool:
        """True if one of them does."""
        found = [name for each in self.facets for name in facets.texts.get(each, ())]
        return any(
            name in self.values or any(each.expression.match(name) for each in self.patterns)
            for name in found
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """One for every value, and for every pattern its product, or else that there is any
        item."""
        wanted = [(facet, value) for facet in self.facets for value in self.values]
        for facet in self.facets:
            for pattern in self.patterns:
                product = pattern.product
                wanted.append((facet, "") if product is None else (PRODUCT + facet, product))
        return frozenset(wanted)


@dataclass(frozen=True, slots=True)
class Within:
    """A place is one of the values, or a part of one (`WD_readPoint`)."""

    facet: str
    values: frozenset[str]

    def met(self, facets: Facets) -> bool:
        """True if it is."""
        return any(
            place == each or place.startswith(f"{each}/254/")
            for place in facets.texts.get(self.facet, ())
            for each in self.values
        )

    @property
    def terms(self) -> frozenset[Term] | None:
        """Those of the places themselves, and of what is within one."""
        facets = (self.facet, PRODUCT + self.facet)
        return frozenset((facet, each) for facet in facets for each in self.values)


@dataclass(frozen=True, slots=True)
class Exists:
    """The facet exists, with any value."""

    facet: str

    def met(self, facets: Facets) -> bool:
        """True if it exists."""
        return self.facet in facets.there

    @property
    def terms(self) -> frozenset[Term] | None:
        """The one for its existence."""
        return frozenset({(self.facet, "")})


@dataclass(frozen=True, slots=True)
class Compared:
    """Some value of the facet compares with one of the bounds: numbers, or times where `timed`
    (UTC milliseconds)."""

    facet: str
    comparison: Comparison
    bounds: tuple[Decimal | int, ...]
    timed: bool

    def met(self, facets: Facets) -> bool:
        """True if one does."""
        values: list[Decimal] | list[int] = (
            facets.times.get(self.facet, []) if self.timed else facets.numbers.get(self.facet, [])
        )
        compare = _COMPARE[self.comparison]
        return any(compare(value, bound) for value in values for bound in self.bounds)

    @property
    def terms(self) -> frozenset[Term] | None:
        """Those of the bounds if it has to equal one, else the one for its existence."""
        if self.comparison == "EQ" and not self.timed:
            return frozenset((self.facet, number_text(Decimal(bound))) for bound in self.bounds)
        return frozenset({(self.facet, "")})


@dataclass(frozen=True, slots=True)
class EitherOf:
    """One of several criteria: the value of a field as text, or as a number."""

    among: tuple[Criterion, ...]

    def met(self, facets: Facets) -> bool:
        """True if one of them is met."""
        return any(each.met(facets) for each in self.among)

    @property
    def terms(self) -> frozenset[Term] | None:
        """Those of all of them."""
        wanted = [each.terms for each in self.among]
        found: frozenset[Term] = frozenset()
        for each in wanted:
            if each is None:
                return None
            found |= each
        return found
