"""Removes the `display` of references, which would tell a reader what a restricted record says."""

import re
from collections.abc import Callable
from typing import Final

from chain.errors import InvalidMessage
from client.fhir_json import Value, compact, parse

_RECORD: Final = re.compile(r"/([0-9a-f]{64})(?:[/#]|\Z)")
"""A record ID is unique, so it identifies its record under any base URL and in any version."""
_WITHHELD: Final = '<div xmlns="http://www.w3.org/1999/xhtml">This text is withheld.</div>'


def hide_displays(document: Value, is_hidden: Callable[[bytes], object]) -> bool:
    """Removes, in place, the display of each reference to a record for which `is_hidden` is true.
    Returns whether there was one. Narratives often repeat displays, so they are then withheld."""
    has_hidden, narratives, values = False, [], [document]
    for value in values:  # This visits every value, because the list grows.
        if type(value) is list:
            values += value
        elif type(value) is dict:
            values += value.values()
            if "div" in value:
                narratives.append(value)
            if "reference" in value and ("display" in value or "_display" in value):
                reference = value["reference"]
                named = isinstance(reference, str) and _RECORD.search(reference)
                if named and is_hidden(bytes.fromhex(named[1])):
                    value.pop("display", None)
                    value.pop("_display", None)  # It can have translations.
                    has_hidden = True
    if has_hidden:
        for narrative in narratives:
            narrative["div"] = _WITHHELD
    return has_hidden


def without_displays(content: bytes, is_hidden: Callable[[bytes], object]) -> bytes:
    """Applies `hide_displays` to a record's `content`, which need not be JSON."""
    try:
        document = parse(content, bytes_max=len(content))
    except InvalidMessage:
        return content
    return compact(document) if hide_displays(document, is_hidden) else content
