"""Human-readable explanations of error codes."""

from typing import NamedTuple


class Explanation(NamedTuple):
    """The explanation of a code: `rule` describes the cause and `fix` the remedy."""

    rule: str
    fix: str
