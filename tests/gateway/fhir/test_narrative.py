"""Narratives: plain XHTML without active content."""

import re
from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from selectolax.lexbor import LexborHTMLParser

from client.fhir_json import Value
from gateway.fhir.narrative import DEPTH_MAX, displayable, fault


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
    assert "onerror" not in str(displayable({"text": {"status": "generated", "div": div}}))


def test_what_others_wrote_is_displayed_only_if_it_is_safe() -> None:
    safe = {"status": "generated", "div": "<div>a</div>"}
    unsafe = {"status": "generated", "div": "<div onclick='a()'>a</div>"}
    resource = {"text": safe, "contained": [{"text": unsafe}], "active": True}
    shown = displayable(resource)
    assert isinstance(shown, dict)
    assert shown | {"contained": []} == resource | {"contained": []}
    assert "onclick" not in str(shown)
    assert "not shown" in str(shown["contained"])
