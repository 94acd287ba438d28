"""Small EPCIS XML documents, and hostile ones with the code that refuses each."""

from collections.abc import Callable


def xml_document(inside: str = "") -> str:
    """Returns a document with one event, which starts on line 2 and has `inside` on line 3."""
    return (
        '<e:EPCISDocument xmlns:e="urn:epcglobal:epcis:xsd:1" creationDate="never">'
        "<EPCISBody><EventList>\n<ObjectEvent><eventTime>2023-11-14T10:00:00Z</eventTime>"
        "<eventTimeZoneOffset>+00:00</eventTimeZoneOffset><action>ADD</action>"
        f"<epcList><epc>urn:epc:id:sgtin:9521141.001234.7</epc></epcList>\n{inside}"
        "</ObjectEvent></EventList></EPCISBody></e:EPCISDocument>"
    )


def _long_namespace() -> str:
    attributes = " ".join(f'p:a{each}=""' for each in range(10_000))
    return xml_document(f'<p:a xmlns:p="urn:{"n" * 100_000}" {attributes}/>')


def _declaring(encoding: str) -> Callable[[], str]:
    return lambda: f'<?xml version="1.0" encoding="{encoding}"?>{xml_document()}'


HOSTILE: dict[str, tuple[str, Callable[[], str]]] = {
    "entities": ("xml.doctype", lambda: '<!DOCTYPE a [<!ENTITY b "c">]>' + xml_document("&b;")),
    "external DTD": ("xml.doctype", lambda: '<!DOCTYPE a SYSTEM "file:///a">' + xml_document()),
    "undeclared entity": ("xml.malformed", lambda: "<!DOCTYPE a>" + xml_document("&b;")),
    "deep": ("xml.too_deep", lambda: xml_document("<a>" * 100_000 + "</a>" * 100_000)),
    "many elements": ("xml.too_many_elements", lambda: xml_document("<a/>" * 1_000_000)),
    "unknown elements": ("epcis.unknown_field", lambda: xml_document("<a>text</a>" * 9_000)),
    "many names": (
        "xml.too_many_elements",
        lambda: xml_document("".join(f"<a{each}/>" for each in range(79_000))),
    ),
    "many attributes": ("xml.too_many_elements", lambda: "<a" + ' b=""' * 500_000 + "/>"),
    "long namespace": ("xml.namespace", _long_namespace),
    "many namespaces": (
        "xml.namespace",
        lambda: xml_document("".join(f'<a xmlns="urn:{each}"/>' for each in range(1_000))),
    ),
    "unknown encoding": ("xml.encoding", _declaring("klingon")),
    "multibyte encoding": ("xml.encoding", _declaring("shift_jis")),
    "truncated": ("xml.malformed", lambda: xml_document()[:-30]),
    "another root": ("xml.root", lambda: "<html/>"),
    "another namespace": ("xml.root", lambda: xml_document().replace("epcglobal", "other")),
    "no event": ("epcis.no_event", lambda: xml_document().replace("EventList", "Events")),
}
