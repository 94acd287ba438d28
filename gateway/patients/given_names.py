"""Compares given names more closely than `contradictions` does.

That function lets Anna pass for Annabel, and Ann Marie for Beth Marie, because systems shorten
names. Twins have such names too.
"""

from enum import IntEnum

from gateway.fhir.demographics import Demographics, spellings


class Fit(IntEnum):
    """How well the given names of two descriptions agree."""

    OTHER = 0
    """Each has a name that the other lacks."""
    PARTIAL = 1
    """One lacks some of the names, or has only their initials."""
    EXACT = 2


def fit(first: Demographics, second: Demographics) -> Fit:
    # Some systems put Mary Ann into one field, and others into two.
    if "".join(first.givens) == "".join(second.givens):
        return Fit.EXACT
    if _has_all(first, second) and _has_all(second, first):
        return Fit.EXACT
    if _has_all(first, second, by_initial=True) or _has_all(second, first, by_initial=True):
        return Fit.PARTIAL
    return Fit.OTHER


def _has_all(whole: Demographics, part: Demographics, *, by_initial: bool = False) -> bool:
    known = set(spellings(whole.givens))
    if by_initial:
        known |= {name[:1] for name in known}
    return all(known.intersection(spellings([name])) for name in part.givens)
