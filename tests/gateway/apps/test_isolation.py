"""Two patients use one app. With the token of one, no route reveals anything about the other."""

import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest

from gateway.fhir.identity import access_id, consent_id, provenance_id
from gateway.http.fhir.read_interactions import READ_INTERACTIONS
from gateway.http.fhir.routes import FHIR_ROUTES
from gateway.plugin import extension_of
from ledger.access.patient_queries import accesses_of
from node.api.server.app import ROUTES
from tests.fuzz.probes import Probe, Secret, attempts, guesses, outline, resource
from tests.gateway.http.apps import bearer, enroll_app
from tests.gateway.http.harness import BASE, Harness, Reply, patient

MARK = "CANARYxx"
"""A marker in all of Ann's records. It is also valid base64, for use in a Binary."""
APP_ROUTES = {
    "postBundle",
    "readBinary",
    "readBinaryVersion",
    *(it.name for it in READ_INTERACTIONS),
}
SEARCHES = (
    "Patient?family={name}",
    "Patient?identifier=urn:hospital-a|{name}-1",
    "Patient?birthdate=1970-05-17&_revinclude=Observation:patient&_revinclude=Provenance:target",
    "Patient?_has:Observation:patient:code={name}",
    "Patient/$summary?identifier=urn:hospital-a|{name}-1",
    "Observation?patient.name={name}&_include=*",
    "Observation?patient={liz},{Patient}&_total=accurate",
    "Observation?patient={liz}&_include:iterate=*",
    "Practitioner?_has:Observation:performer:patient={Patient}",
    "Provenance?target=Observation/{Observation}&_include=*",
    "DocumentReference/$docref?patient={Patient}",
)


def probes(ids: dict[str, str], name: str, liz: bytes) -> Iterator[Probe]:
    """Yields requests about the patient called `name`, whose resources have `ids` by type."""
    urls = [each.format(**ids, name=name, liz=liz.hex()) for each in SEARCHES]
    for route, (kind, own_id) in product(FHIR_ROUTES, ids.items()):
        is_about_patient = "/Patient/" in route.path or "{compartment}" in route.path
        names = defaultdict(lambda: "1", type=kind, compartment="Patient")
        names["id"] = ids["Patient"] if is_about_patient else own_id
        path = route.path.format_map(names)
        is_search = route.name.startswith("search")
        for query in (f"?_id={own_id}", f"?patient={ids['Patient']}") if is_search else ("",):
            yield Probe(route.method, path + query)
    urls += [f"{kind}/{own_id}{end}" for kind, own_id in ids.items() for end in ("", "/_history")]
    yield from (Probe("GET", f"{BASE}/{each}") for each in urls)
    entries = [{"request": {"method": "GET", "url": each}} for each in urls]
    yield Probe("POST", BASE, {"resourceType": "Bundle", "type": "batch", "entry": entries})
    secret = Secret(bytes.fromhex(ids["Observation"]), "hospital-a", "general", name)
    yield from guesses(secret, name, "Observation", is_service=False)
    yield from attempts(secret, liz)


@pytest.mark.guarantee("G29")
@pytest.mark.slow
async def test_another_user_of_the_app_looks_like_someone_who_does_not_exist(
    harness: Harness, tmp_path: Path
) -> None:
    a, app = harness.a, await enroll_app(harness, harness.a, tmp_path)
    liz, her_wallet = await harness.liz()
    ann = bytes.fromhex((await a.post("/Patient", patient(MARK))).document["id"][:32])
    doctor = (await a.post("/Practitioner", {"resourceType": "Practitioner"})).document["id"]
    performer = {"performer": [{"reference": f"Practitioner/{doctor}"}]}
    await a.post("/Observation", resource("general", liz, "hers") | performer)
    context = {"securityContext": {"reference": f"Patient/{ann.hex()}"}}
    binary = {"resourceType": "Binary", "contentType": "text/plain", "data": MARK, **context}
    written = await a.post("/Observation", resource("general", ann, MARK) | performer)
    ids = {"Patient": ann.hex(), "Observation": written.document["id"]}
    ids["Binary"] = (await a.post("/Binary", binary)).headers["Location"].split("/")[-3]
    consent = await app.permit(harness.wallet(ann))
    anns = await app.connect(harness.wallet(ann), consent)
    assert MARK in (await app.get(anns, f"/Patient/{ann.hex()}/$everything")).body.decode()
    tokens = await app.connect(her_wallet, await app.permit(her_wallet))
    access = accesses_of(harness.solo.store.state, ann, 1)[0][0]

    def ids_of(owner: bytes) -> dict[str, str]:
        known = {kind: owner.hex() + each[32:] for kind, each in ids.items()}
        return known | {
            "Consent": consent_id(owner + consent[16:]),
            "AuditEvent": access_id(owner + access[16:]),
            "Provenance": provenance_id(bytes.fromhex(known["Observation"]), 1),
        }

    async def ask(probe: Probe) -> Reply:
        body = {} if probe.body is None else {"resource": probe.body}
        headers = bearer(tokens) | {"Purpose-Of-Use": "ETREAT", **(probe.headers or {})}
        url = a.runner.url + probe.path
        return await a.ask(probe.method, url, who=None, headers=headers, **body)

    await harness.settled()
    before = harness.accesses(ann)
    real, unknown = probes(ids_of(ann), MARK, liz), probes(ids_of(bytes(16)), "Nobody", liz)
    for one, other in {repr(it[0]): it for it in zip(real, unknown, strict=True)}.values():
        reply = await ask(one)
        assert reply.status < 500, one
        assert one.body is None or one.path != BASE or reply.status == 200, one
        assert outline(reply) == outline(await ask(other)), one
        assert MARK in repr(one) or MARK not in reply.body.decode(), one
    assert harness.accesses(ann) == before

    included = await app.get(
        tokens, f"/Observation?patient={liz.hex()}&_include=Observation:performer"
    )
    assert doctor in {each["id"] for each in included.resources}
    for kind in ("Consent", "AuditEvent"):
        assert (await app.get(tokens, f"/{kind}?patient={liz.hex()}")).resources == []


@pytest.mark.guarantee("G29")
async def test_an_app_is_admitted_only_to_routes_that_read_fhir(
    harness: Harness, tmp_path: Path
) -> None:
    a, app = harness.a, await enroll_app(harness, harness.a, tmp_path)
    _, liz = await harness.liz()
    tokens = await app.connect(liz, await app.permit(liz))
    routes = [each for each in (*ROUTES, *extension_of(a.gateway).routes) if not each.development]
    assert {each.name for each in routes if each.access and each.access.apps} == APP_ROUTES
    for route in routes:
        if route.access and not route.access.public and route.name not in APP_ROUTES:
            url = a.runner.url + re.sub(r"\{\w+\}", "Observation", route.path)
            reply = await a.ask(route.method, url, who=None, headers=bearer(tokens))
            assert reply.status == 403, route.name
    with pytest.raises(AssertionError, match="invalid_scope"):
        await a.token(app.signed_in(app.wallet), "patient/*.rs system/*.rs ledger.submit")
    with pytest.raises(AssertionError, match="invalid_scope"):
        await a.token("service", "patient/*.rs")
    url = await app.request_url()
    for who, status in ((None, 401), ("service", 403), ("administrator", 403)):
        assert (await a.get(url, who=who)).status == status


@pytest.mark.guarantee("G29")
async def test_an_app_finds_neither_unrelated_staff_nor_types_outside_its_scopes(
    harness: Harness, tmp_path: Path
) -> None:
    a, app = harness.a, await enroll_app(harness, harness.a, tmp_path)
    liz, wallet = await harness.liz()

    async def write(kind: str, **content: object) -> str:
        reply = await a.post(f"/{kind}", {"resourceType": kind, **content})
        assert reply.status == 201, reply.body
        return f"{kind}/{reply.document['id']}"

    ward = await write("Organization", name="Ward")
    other = await write("Practitioner", name=[{"family": MARK}])
    await write(
        "PractitionerRole", practitioner={"reference": other}, organization={"reference": ward}
    )
    subject = {"reference": f"Patient/{liz.hex()}"}
    await write("Condition", subject=subject, code={"text": MARK})
    await write("Device", patient=subject)
    await write("Observation", **resource("general", liz, "hers"), performer=[{"reference": ward}])
    types = ("Patient", "Observation", "Organization", "Practitioner", "PractitionerRole", "Device")
    scope = " ".join(f"patient/{each}.rs" for each in (*types, "Provenance"))
    tokens = await app.connect(wallet, await app.permit(wallet), scope=scope)
    me, ward_id = liz.hex(), ward.partition("/")[2]
    staff = "_include:iterate=PractitionerRole:practitioner&_revinclude"
    revealing = []
    for path in (
        *("/Practitioner", "/Practitioner/_history", "/_history", "/Practitioner?_id:not=x"),
        "?_type=Practitioner,Patient&_id:not=x",
        "/Practitioner?_has:PractitionerRole:practitioner:_id:not=x",
        f"/Organization?_id={ward_id}&{staff}=PractitionerRole:organization",
        f"/Observation?patient={me}&_include=*&{staff}:iterate=PractitionerRole:organization",
        *(f"/Patient/{me}/{each}" for each in ("$everything", "$summary", "*", "Condition")),
        *(f"/Patient?_id={me}&_revinclude={each}" for each in ("*", "Condition:patient")),
        f"/Provenance?patient={me}&_include=Provenance:target",
    ):
        reply = await app.get(tokens, path)
        assert reply.status < 500, path
        revealing += [path] if MARK in reply.body.decode() else []
    assert revealing == []
    assert (await app.get(tokens, f"/Patient?_id={me}&_has:Condition:patient:code=x")).status == 403
    for path in (f"/Device?patient={me}", f"/Organization?_id={ward_id}"):
        assert len((await app.get(tokens, path)).resources) == 1, path
