"""Narratives must be plain XHTML without active content."""

import re
from collections.abc import Iterator, Mapping
from html import escape
from html.entities import html5
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from selectolax.lexbor import LexborHTMLParser

from chain.exact_json import Value
from gateway.fhir import narrative
from gateway.fhir.narrative import DEPTH_MAX, fault, sanitize


@pytest.mark.parametrize(
    "div",
    [
        "<div>a</div>",
        '  <div xmlns="http://www.w3.org/1999/xhtml">a</div>\n',
        "<div>a&nbsp;b &copy; &lt; &#160;</div>",
        "<div><!-- b --><p class='x' style='color:red'>a</p><br/></div>",
        '<div><a href="https://a/b?c=d">a</a> <a href="#b">b</a> <a href="Patient/1">c</a></div>',
        '<div><a href="urn:uuid:00000000-0000-4000-8000-000000000001">a</a></div>',
        '<div><img src="data:image/png;base64,AAAA" alt="b"/></div>',
        "<div><table border='1'><tr><td colspan='2'>a</td></tr></table></div>",
    ],
)
def test_accepts_plain_narratives(div: str) -> None:
    assert fault(div) is None


@pytest.mark.parametrize(
    "div",
    [
        "",
        "a",
        "<p>a</p>",
        "<div>a",
        "<div>a</p></div>",
        "<div>a</div><div>b</div>",
        "<DIV>a</DIV>",
        "<div>a & b</div>",
        "<div><script>a</script></div>",
        "<div><x:script xmlns:x='http://www.w3.org/1999/xhtml'>a</x:script></div>",
        "<div><form>a</form></div>",
        "<div><iframe src='https://a'/>a</div>",
        "<div><style>a</style></div>",
        "<div><svg>a</svg></div>",
        "<div onclick='a()'>a</div>",
        "<div formaction='a'>a</div>",
        "<div><a href='javascript:a()'>a</a></div>",
        "<div><a href=' &#106;avascript:a()'>a</a></div>",
        "<div><a href='java&#9;script:a()'>a</a></div>",
        "<div><a href='vbscript:a'>a</a></div>",
        "<div><img src='data:text/html,a'/></div>",
        "<div style='width:expression(a)'>a</div>",
        "<div xmlns='http://elsewhere'>a</div>",
        "<?xml version='1.0'?><div>a</div>",
        "<div>a<?php a?></div>",
        "<!DOCTYPE div><div>a</div>",
        "<!DOCTYPE div [<!ENTITY a 'aaaaaaaa'><!ENTITY b '&a;&a;&a;'>]><div>&b;</div>",
        "<!DOCTYPE div [<!ENTITY a SYSTEM 'file:///etc/passwd'>]><div>&a;</div>",
        "<div>" * (DEPTH_MAX + 1) + "a" + "</div>" * (DEPTH_MAX + 1),
        "<div>\x00</div>",
        # XML and HTML read these differently.
        "<div><a href='javascript&colon;a()'>a</a></div>",
        "<div><a href='javascript&Tab;&colon;a()'>a</a></div>",
        "<div>a<!--> <script>a()</script> --></div>",
        "<div>a<!---> <img src='a' onerror='a()'/> --></div>",
        "<div><![CDATA[<img src='a' onerror='a()'/>]]></div>",
        "<div style='width:ex/**/pression(a)'>a</div>",
        "<div style='width:\\65xpression(a)'>a</div>",
        "<div><a href='data:image/svg+xml,a'>a</a></div>",
    ],
)
def test_rejects_active_or_malformed_narratives(div: str) -> None:
    found = fault(div)
    assert found is not None
    assert found[0] == "txt-1"


@pytest.mark.parametrize("div", ["<div/>", "<div> </div>", "<div><p>\n</p></div>"])
def test_rejects_an_empty_narrative(div: str) -> None:
    assert fault(div) == ("txt-2", "the narrative has no content")


@settings(max_examples=100)
@given(st.text(alphabet="<>/div &;a='\"!-[]?\x00\ud800", max_size=60))
def test_arbitrary_text_raises_no_exception(text: str) -> None:
    fault(text)
    fault(f"<div>{text}</div>")


ACTIVE: Final = (
    "script style iframe object embed form input button textarea select svg math template "
    "noscript xmp link meta base frame frameset title video audio source"
)
PIECES: Final = st.sampled_from(
    [
        *(
            "<",
            ">",
            "</",
            "/>",
            "&",
            ";",
            "'",
            '"',
            "=",
            " ",
            "\n",
            "\t",
            "a",
            "--",
            "!",
            "-",
            "]]>",
        ),
        *(
            "<!--",
            "-->",
            "--!>",
            "<![CDATA[",
            "<!DOCTYPE a>",
            "<?a ?>",
            "&colon;",
            "&#58;",
            "&nbsp;",
        ),
        *("<b>", "</b>", "<p>", "</p>", "<br/>", "<table>", "</table>", "<td>", "</td>", "<b/>"),
        *("<a href='", "'>a</a>", "<img src='a' ", "javascript", ":", "a()", "data:text/html,a"),
        *(
            "<script>",
            "</script>",
            "<svg>",
            "onerror='a()'",
            " onclick=a() ",
            "<style>",
            "</style>",
        ),
        *("<img src='a' onerror='a()'/>", "<!-- a -->", "<!-->", "<!--->", "http://a/", "&lt;"),
    ]
)


def active_content(html: str) -> Iterator[str]:
    """Yields the content that a browser could run, according to a standard HTML parser."""
    for node in LexborHTMLParser(html).css("body *"):
        if node.tag in ACTIVE.split():
            yield node.tag
        for name, value in node.attributes.items():
            # Browsers drop these characters from links.
            link = re.sub(r"[\t\n\r]", "", value or "").strip("".join(map(chr, range(33))))
            if name.startswith("on") or re.match(
                r"(?:javascript|vbscript|data):", link, re.IGNORECASE
            ):
                yield f"{node.tag} {name}"


def test_html_parser_detects_active_content() -> None:
    assert list(active_content("<a href='java&Tab;script&colon;a()'>a</a>")) == ["a href"]
    assert list(active_content("<!--><img src=a onerror=a()> -->")) == ["img onerror"]


@settings(max_examples=1_000)
@given(st.lists(PIECES, max_size=9))
def test_accepted_narrative_has_no_active_content_in_a_browser(pieces: list[str]) -> None:
    div = f"<div>a{''.join(pieces)}</div>"
    if fault(div) is None:
        assert list(active_content(div)) == []
        assert set(parsed(div)) <= {*approved(div), *IMPLIED}


Element = tuple[str, frozenset[tuple[str, str]]]
IMPLIED: Final[set[Element]] = {
    (name, frozenset()) for name in ("br", "colgroup", "p", "tbody", "tr")
}
"""Elements that HTML inserts, without attributes, to complete a table or match an end tag."""
VOID: Final = ("area", "br", "col", "hr", "img")
PARENTS: Final = {"col": "colgroup", "td": "tr", "th": "tr", "tr": "tbody"} | dict.fromkeys(
    ("caption", "colgroup", "tbody", "tfoot", "thead"), "table"
)


def approved(div: str) -> list[Element]:
    """Returns the elements and attributes that the filter approved, or none if it rejected
    `div`."""
    found: list[Element] = []

    class Recorder(narrative._Reader):
        def start(self, name: str, attributes: dict[str, str]) -> None:
            super().start(name, attributes)
            found.append(element(name, attributes))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(narrative, "_Reader", Recorder)
        return found if fault(div) is None else []


def parsed(div: str) -> list[Element]:
    """Returns the elements and attributes that a browser sees."""
    return [element(str(each.tag), each.attributes) for each in LexborHTMLParser(div).css("body *")]


def element(name: str, attributes: Mapping[str, str | None]) -> Element:
    """Normalizes an element, because XML reads a tab or newline in an attribute as a space."""
    pairs = ((key, re.sub(r"[\t\n\r]", " ", value or "")) for key, value in attributes.items())
    return name, frozenset(pairs)


def test_browser_sees_exactly_the_approved_elements_and_attributes() -> None:
    attributes = " ".join(f"{each}='a&amp;\">'" for each in narrative._ATTRIBUTES - {"xmlns"})
    for name in narrative._ELEMENTS:
        content = (
            "<!-- <i id='a'> --><b>a</b>"
            if name not in {*PARENTS.values(), "thead", "tfoot"}
            else ""
        )
        markup = f"<{name} {attributes}" + ("/>" if name in VOID else f">{content}</{name}>")
        outer = name
        while outer := PARENTS.get(outer, ""):
            markup = f"<{outer}>{markup}</{outer}>"
        div = f"<div>a{markup}</div>"
        assert parsed(div) == approved(div), name


def test_browser_sees_exactly_the_approved_link_in_any_encoding() -> None:
    spelled = [f"&{name}" for name in html5]
    spelled += [each for code in range(256) for each in (chr(code), f"&#{code};", f"&#x{code:x};")]
    divs = (f"<div><a href='a{each}b'>a</a></div>" for each in spelled)
    accepted = {div: elements for div in divs if (elements := approved(div))}
    assert len(accepted) > 500
    assert [div for div, elements in accepted.items() if parsed(div) != elements] == []


NAMES: Final = st.sampled_from(sorted(narrative._ELEMENTS))
TREES: Final = st.recursive(
    st.builds("<{} href='{}'/>".format, NAMES, st.integers(0, 9)),
    lambda inner: st.builds("<{0} id='a'>{1}{2}</{0}>".format, NAMES, inner, inner),
    max_leaves=8,
)


@settings(max_examples=200)
@given(TREES)
def test_nesting_never_reveals_unapproved_markup_to_a_browser(tree: str) -> None:
    """HTML drops or repeats elements in positions where it does not expect them."""
    div = f"<div>a{tree}</div>"
    assert set(parsed(div)) <= {*approved(div), *IMPLIED}


XSS_INPUTS: Final = Path("/usr/share/wfuzz/wordlist/Injections/XSS.txt")
"""A public collection of attacks, from the Debian package wfuzz."""


def spellings(attack: str) -> Iterator[str]:
    """Yields variants of an attack. Most are malformed XML and would be rejected for that alone, so
    each is also tried with its tag closed, and as the well-formed elements a browser makes of it.
    """
    yield attack
    yield attack.lower().removesuffix(">") + "/>"
    for node in LexborHTMLParser(f"<body>{attack}").css("body *"):
        pairs = (f' {name}="{escape(value or "")}"' for name, value in node.attributes.items())
        yield f"<{node.tag}{''.join(pairs)}/>"


@pytest.mark.long
@pytest.mark.skipif(not XSS_INPUTS.exists(), reason="wfuzz is not installed")
def test_rejects_known_attacks() -> None:
    attacks = map(unquote, XSS_INPUTS.read_text("latin-1").splitlines())
    divs = {f"<div>a{each}</div>" for attack in attacks for each in spellings(attack)}
    active = [div for div in divs if any(active_content(div))]
    assert len(active) > 50
    assert [div for div in active if fault(div) is None] == []


@pytest.mark.parametrize("div", [["<img src=a onerror=a()>"], [["<img src=a onerror=a()>"]]])
def test_hides_a_narrative_that_is_not_a_string(div: Value) -> None:
    """JavaScript converts an array to text when it is assigned to `innerHTML`."""
    assert "onerror" not in str(sanitize({"text": {"status": "generated", "div": div}}))


def test_sanitize_hides_only_unsafe_narratives() -> None:
    safe = {"status": "generated", "div": "<div>a</div>"}
    unsafe = {"status": "generated", "div": "<div onclick='a()'>a</div>"}
    resource = {"text": safe, "contained": [{"text": unsafe}], "active": True}
    shown = sanitize(resource)
    assert isinstance(shown, dict)
    assert shown | {"contained": []} == resource | {"contained": []}
    assert "onclick" not in str(shown)
    assert "is hidden because it is not safe" in str(shown["contained"])
