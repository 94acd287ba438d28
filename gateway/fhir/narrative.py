"""Checks that a narrative is plain XHTML that is safe to display (FHIR R4 §2.4, txt-1 and txt-2).

A narrative is one well-formed `div` that uses only the elements and attributes listed here, so it
has no scripts, forms, event handlers or links that run code.

This check parses XML, but a browser may parse the same text as HTML. Anything that the two read
differently is therefore rejected too: non-XHTML entities, CDATA sections, and comments that HTML
closes early.
"""

import re
from html.entities import name2codepoint
from typing import Final
from xml.parsers import expat

from chain.exact_json import Value

DEPTH_MAX: Final = 64


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


_ELEMENTS: Final = _names(
    "a abbr acronym address area b bdo big blockquote br caption cite code col colgroup dd del "
    "dfn div dl dt em h1 h2 h3 h4 h5 h6 hr i img ins kbd li map ol p pre q s samp small span "
    "strike strong sub sup table tbody td tfoot th thead tr tt u ul var"
)
_ATTRIBUTES: Final = _names(
    "abbr align alt axis border cellpadding cellspacing char charoff cite class clear color "
    "cols colspan compact coords datetime dir frame headers height href hreflang id lang name "
    "noshade nowrap rel rowspan rows rules scope shape size span src start style summary "
    "tabindex title type usemap valign value width xml:lang xml:space xmlns"
)
_LINKS: Final = frozenset({"cite", "href", "src"})
_LINK: Final = re.compile(r"(?:(?:https?|mailto|tel|urn):|[^:]*\Z|[^:/?#]*[/?#])", re.IGNORECASE)
_AMBIGUOUS: Final = re.compile(r"[\x80-\x9f\u2329\u232a]")
"""Characters whose escaped forms (`&#128;`, `&lang;`) mean different things in HTML and XHTML."""
_IMAGE: Final = re.compile(r"data:image/", re.IGNORECASE)
_ACTIVE_STYLE: Final = re.compile(
    # Escapes and comments are rejected too, because they could disguise these keywords.
    r"expression|script|behavior|binding|@|\\|/\*",
    re.IGNORECASE,
)
_ENTITY: Final = re.compile(r"&([A-Za-z0-9]+);")
_XHTML: Final = "http://www.w3.org/1999/xhtml"
_HIDDEN: Final = (
    f'<div xmlns="{_XHTML}">The text of this resource is hidden because it is not safe.</div>'
)


class _Forbidden(Exception):  # noqa: N818 - internal control flow
    """Raised for forbidden markup. The message describes it without quoting any content."""


class _Reader:
    def __init__(self) -> None:
        self.has_content = False
        self._depth = 0

    def start(self, name: str, attributes: dict[str, str]) -> None:
        if self._depth == 0 and name != "div":
            raise _Forbidden("the root element must be a div")
        if name not in _ELEMENTS:
            raise _Forbidden("the narrative contains a forbidden element")
        for attribute, value in attributes.items():
            _check_attribute(attribute, value)
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise _Forbidden(f"the narrative is nested more than {DEPTH_MAX} levels deep")
        self.has_content = self.has_content or name == "img"

    def end(self, _: str) -> None:
        self._depth -= 1

    def text(self, text: str) -> None:
        self.has_content = self.has_content or not text.isspace()

    def comment(self, text: str) -> None:
        if text.startswith((">", "->")):
            raise _Forbidden("the narrative contains a comment that HTML would close early")

    def forbid(self, *_: object) -> None:
        raise _Forbidden("declarations, processing instructions and CDATA sections are not allowed")


def fault(div: str) -> tuple[str, str] | None:
    """Returns (FHIR invariant ID, message) if the XHTML in `div` is invalid, and otherwise None."""
    reader = _Reader()
    parser = expat.ParserCreate()
    parser.StartElementHandler = reader.start
    parser.EndElementHandler = reader.end
    parser.CharacterDataHandler = reader.text
    parser.StartDoctypeDeclHandler = reader.forbid
    parser.EntityDeclHandler = reader.forbid
    parser.ProcessingInstructionHandler = reader.forbid
    parser.XmlDeclHandler = reader.forbid
    parser.StartCdataSectionHandler = reader.forbid
    parser.CommentHandler = reader.comment
    try:
        parser.Parse(_ENTITY.sub(_character, div.strip()), True)
    except _Forbidden as error:
        return "txt-1", str(error)
    except expat.ExpatError, ValueError:
        return "txt-1", "expected well-formed XHTML"
    return None if reader.has_content else ("txt-2", "the narrative has no content")


def sanitize(value: Value) -> Value:
    """Replaces each invalid narrative in `value` with a text that says it was hidden. The software
    that wrote the record may not have checked its narratives."""
    match value:
        case {"div": div} if not isinstance(div, str) or fault(div) is not None:
            return {"status": "empty", "div": _HIDDEN}
        case dict():
            return {name: sanitize(child) for name, child in value.items()}
        case list():
            return [sanitize(child) for child in value]
        case _:
            return value


def _character(entity: re.Match[str]) -> str:
    """Converts an XHTML entity to a numeric reference. Unknown ones are left for XML to reject."""
    code = name2codepoint.get(entity[1])
    return entity[0] if code is None else f"&#{code};"


def _check_attribute(name: str, value: str) -> None:
    if name not in _ATTRIBUTES:
        raise _Forbidden("the narrative contains a forbidden attribute")
    if name == "xmlns" and value != _XHTML:
        raise _Forbidden("xmlns in the narrative must be the XHTML namespace")
    is_image = name == "src" and _IMAGE.match(value)
    if name in _LINKS and not is_image and not _LINK.match(value.strip()):
        raise _Forbidden("the narrative contains a link with a forbidden URL scheme")
    if name in _LINKS and _AMBIGUOUS.search(value):
        raise _Forbidden("the narrative contains a link that browsers may interpret differently")
    if name == "style" and _ACTIVE_STYLE.search(value):
        raise _Forbidden("the narrative contains a style that could run code")
