"""Narratives: plain XHTML without active content."""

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

from client.fhir_json import Value
from gateway.fhir.model import narrative
from gateway.fhir.model.narrative import DEPTH_MAX, fault, sanitize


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
def test_plain_narratives_are_taken(div: str) -> None:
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
def test_what_may_run_or_is_broken_is_refused(div: str) -> None:
    found = fault(div)
    assert found is not None
    assert found[0] == "txt-1"


@pytest.mark.parametrize("div", ["<div/>", "<div> </div>", "<div><p>\n</p></div>"])
def test_a_narrative_says_something(div: str) -> None:
    assert fault(div) == ("txt-2", "a text that says something expected")


@settings(max_examples=100)
@given(st.text(alphabet="<>/div &;a='\"!-[]?\x00\ud800", max_size=60))
def test_no_text_breaks_the_reader(text: str) -> None:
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
    """What a browser could run, by a parser that follows the HTML standard."""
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


def test_the_browser_s_parser_sees_active_content() -> None:
    assert list(active_content("<a href='java&Tab;script&colon;a()'>a</a>")) == ["a href"]
    assert list(active_content("<!--><img src=a onerror=a()> -->")) == ["img onerror"]


@settings(max_examples=1_000)
@given(st.lists(PIECES, max_size=9))
def test_a_browser_finds_nothing_to_run_in_an_accepted_narrative(pieces: list[str]) -> None:
    div = f"<div>a{''.join(pieces)}</div>"
    if fault(div) is None:
        assert list(active_content(div)) == []
        assert set(parsed(div)) <= {*approved(div), *IMPLIED}


Element = tuple[str, frozenset[tuple[str, str]]]
IMPLIED: Final[set[Element]] = {
    (name, frozenset()) for name in ("br", "colgroup", "p", "tbody", "tr")
}
"""What HTML adds, without attributes, to complete a table or to match an end tag."""
VOID: Final = ("area", "br", "col", "hr", "img")
PARENTS: Final = {"col": "colgroup", "td": "tr", "th": "tr", "tr": "tbody"} | dict.fromkeys(
    ("caption", "colgroup", "tbody", "tfoot", "thead"), "table"
)


def approved(div: str) -> list[Element]:
    """The elements that the filter has checked, with their attributes; none if it refuses."""
    found: list[Element] = []

    class Recorder(narrative._Reader):
        def start(self, name: str, attributes: dict[str, str]) -> None:
            super().start(name, attributes)
            found.append(element(name, attributes))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(narrative, "_Reader", Recorder)
        return found if fault(div) is None else []


def parsed(div: str) -> list[Element]:
    """The same, as a browser sees them."""
    return [element(str(each.tag), each.attributes) for each in LexborHTMLParser(div).css("body *")]


def element(name: str, attributes: Mapping[str, str | None]) -> Element:
    """XML reads a tab or a line break in an attribute as a space."""
    pairs = ((key, re.sub(r"[\t\n\r]", " ", value or "")) for key, value in attributes.items())
    return name, frozenset(pairs)


def test_a_browser_sees_exactly_the_approved_elements_and_attributes() -> None:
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


def test_a_browser_sees_exactly_the_approved_link_however_it_is_spelled() -> None:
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
def test_no_nesting_makes_a_browser_see_what_was_not_approved(tree: str) -> None:
    """HTML drops or repeats elements that stand where it does not expect them."""
    div = f"<div>a{tree}</div>"
    assert set(parsed(div)) <= {*approved(div), *IMPLIED}


XSS_INPUTS: Final = Path("/usr/share/wfuzz/wordlist/Injections/XSS.txt")
"""A public collection, from the Debian package wfuzz."""


def spellings(attack: str) -> Iterator[str]:
    """Most known attacks are not well-formed XML, and would be refused for that alone. So each is
    also tried with its tag closed, and as the well-formed elements that a browser makes of it."""
    yield attack
    yield attack.lower().removesuffix(">") + "/>"
    for node in LexborHTMLParser(f"<body>{attack}").css("body *"):
        pairs = (f' {name}="{escape(value or "")}"' for name, value in node.attributes.items())
        yield f"<{node.tag}{''.join(pairs)}/>"


@pytest.mark.long
@pytest.mark.skipif(not XSS_INPUTS.exists(), reason="wfuzz is not installed")
def test_known_attacks_are_refused() -> None:
    attacks = map(unquote, XSS_INPUTS.read_text("latin-1").splitlines())
    divs = {f"<div>a{each}</div>" for attack in attacks for each in spellings(attack)}
    active = [div for div in divs if any(active_content(div))]
    assert len(active) > 50
    assert [div for div in active if fault(div) is None] == []


@pytest.mark.parametrize("div", [["<img src=a onerror=a()>"], [["<img src=a onerror=a()>"]]])
def test_a_narrative_that_is_not_a_string_is_not_displayed(div: Value) -> None:
    """JavaScript turns an array into its text when it is assigned to `innerHTML`."""
    assert "onerror" not in str(sanitize({"text": {"status": "generated", "div": div}}))


def test_what_others_wrote_is_displayed_only_if_it_is_safe() -> None:
    safe = {"status": "generated", "div": "<div>a</div>"}
    unsafe = {"status": "generated", "div": "<div onclick='a()'>a</div>"}
    resource = {"text": safe, "contained": [{"text": unsafe}], "active": True}
    shown = sanitize(resource)
    assert isinstance(shown, dict)
    assert shown | {"contained": []} == resource | {"contained": []}
    assert "onclick" not in str(shown)
    assert "not shown" in str(shown["contained"])
