"""Opening documents. The `devices` fixture fails on a blocked script or an outside request."""

import base64
from typing import Any

from playwright.sync_api import Locator, Page, expect

from tests.network.gateways import A, Gateways
from tests.web.checks import check
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import Patient, press

ATTACK = b"<script>window.ran = 1</script><img src='https://evil.example/' onerror='window.ran=1'/>"
HTML = ATTACK + b"<P style='color:red'>Give 5 &micro;g if K < 3 or Na > 150</P>"
SVG = b"<svg xmlns='http://www.w3.org/2000/svg' onload='window.ran=1'>" + ATTACK + b"</svg>"
CDA = b"""<ClinicalDocument><component><structuredBody><section><title>Plan</title>
<text><content revised="delete">9</content> 8 mg</text><entry><text>Negated</text></entry></section>
<section><title>Diet</title></section></structuredBody></component></ClinicalDocument>"""
GIF = b"GIF89a\1\0\1\0\x80\0\0\0\0\0\xff\xff\xff,\0\0\0\0\1\0\1\0\0\2\2D\1\0;"
STYLED = b"<style>.old {text-decoration: line-through}</style>Warfarin <b class=old>10 mg</b> 5 mg"
DOWNLOADS = {
    "Report": ("application/pdf", b"%PDF-1.4", ".pdf"),
    "Drawing": ("image/svg+xml", SVG, ".bin"),
    "False image": ("image/png", SVG, ".png"),
    "False report": ("application/pdf", HTML, ".pdf"),
    "Unknown encoding": ("text/plain", b"5 \xb5g", ".txt"),
}


def inline(media_type: str, data: bytes) -> dict[str, str]:
    return {"contentType": media_type, "data": base64.b64encode(data).decode()}


def opened(page: Page, title: str) -> Locator:
    press(page, f"Open “{title}”")
    return page.locator(".document").filter(has_text=f"“{title}”")


def test_patients_and_clinicians_open_documents_and_nothing_in_them_runs(
    devices: Devices, consortium: Consortium
) -> None:
    patient, doctor = Patient(consortium, devices), consortium.new_staff("clinician", A)

    def post(kind: str, **content: Any) -> str:
        created = wait(Gateways(consortium).create(A, {"resourceType": kind, **content}))
        return f"{kind}/{created.hex()}"

    subject = {"reference": f"Patient/{patient.id}"}
    binary = post("Binary", securityContext=subject, **inline("text/plain", b"Went home. " * 999))
    texts = {
        "Letter": (inline("Text/Plain; charset=ISO-8859-1", b"5 \xb5g"), "5 µg"),
        "Linked": ({"url": binary}, "Went home."),
        "Page": (inline("text/html", HTML), "Give 5 µg if K < 3 or Na > 150"),
        "CDA": (inline("application/xml", CDA), "Plan [crossed out: 9] 8 mg Diet"),
        "Styled": (inline("text/html", STYLED), "hidden or crossed out.] Warfarin 10 mg 5 mg"),
        "Word": (inline("text/html", b"<meta charset='windows-1252'>6 \xb5g"), "6 µg"),
        "Notepad": (inline("text/plain", "7 µg".encode("utf-16")), "7 µg"),
        "Reversed": (inline("text/plain", "Give \u202e15 mg".encode()), "Give 15 mg"),
        "False text": (inline("text/plain", HTML), "<script>"),
        "Outside": ({"url": "https://evil.example/Binary/1"}, "is not in the part of the record"),
        "Script": ({"url": "javascript:window.ran=1"}, "is not in the part of the record"),
    }
    files = {title: file for title, (file, _) in texts.items()}
    files |= {title: inline(kind, data) for title, (kind, data, _) in DOWNLOADS.items()}
    content = [{"attachment": file | {"title": title}} for title, file in files.items()]
    post("DocumentReference", status="current", subject=subject, content=content)
    photo = inline("image/gif", GIF + ATTACK) | {"title": "Wound"}
    post("Media", status="completed", subject=subject, content=photo)

    desk = devices.open(doctor, f"clinician/read?patient={patient.id}")
    for page in (desk, patient.open("record")):
        for title, (_, text) in texts.items():
            expect(opened(page, title)).to_contain_text(text)
        expect(opened(page, "Wound").get_by_role("img")).to_have_attribute("width", "1")
        for title, (_, data, extension) in DOWNLOADS.items():
            with page.expect_download() as saved:
                opened(page, title)
            assert saved.value.path().read_bytes() == data
            assert saved.value.suggested_filename.endswith(extension)
        assert page.evaluate("window.ran") is None
        assert page.context.pages == [page]
        check(page)
