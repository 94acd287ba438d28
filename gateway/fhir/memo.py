"""Remembers the work done on a bundle's elements, most of which repeat, such as codes and subjects.

A memo contains clinical data, so it must not outlive its request.
"""

from typing import Final

ENTRIES_MAX: Final = 4_096
JSON_BYTES_MAX: Final = 1_024
"""The size of the largest element that is remembered. Larger ones rarely repeat."""

Key = tuple[str, str, bytes]
"""Identifies an element by the FHIR type that has it, its name and its JSON."""


class ElementMemo[T](dict[Key, T]):
    """A result for each distinct element, in a few megabytes at most."""

    def remember(self, key: Key, result: T) -> None:
        """Stores `result`, unless the element is too large or the memo is full."""
        if len(self) < ENTRIES_MAX and len(key[-1]) <= JSON_BYTES_MAX:
            self[key] = result

    def __repr__(self) -> str:
        return "ElementMemo(…)"
