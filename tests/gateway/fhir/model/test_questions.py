"""What a question to other hospitals may contain, and how a hospital grades its patients."""

import json

import pytest

from gateway.fhir.demographics import demographics_of
from gateway.fhir.grades import Described, grade, may_be_same, shares_a_name
from gateway.fhir.outcome import FhirProblem
from gateway.fhir.questions import question_of

NOW_MS = 1_700_000_000_000
TRUSTED, POLICY = "urn:national", "urn:policy"


def person(name="Anna/Berg", born="1980-05-17", sex="female", **numbers):
    """Returns a Patient. `name` is "given names/family name"."""
    given, _, family = name.partition("/")
    parts = {"given": given.split(), "family": family}
    resource = {
        "resourceType": "Patient",
        "name": [{part: value for part, value in parts.items() if value}] if name else [],
        "birthDate": born,
        "gender": sex,
        "identifier": [
            {"system": f"urn:{system}", "value": value} for system, value in numbers.items()
        ],
    }
    return {element: value for element, value in resource.items() if value}


def named(*names):
    """Returns a Patient with several names, each given as the list of its given names."""
    return person() | {"name": [{"family": "Berg", "given": given} for given in names]}


def described(record):
    families = [name["family"] for name in record.get("name", ()) if "family" in name]
    return Described(demographics_of(record, NOW_MS), tuple(families))


def graded(asked, *people):
    """Returns the grade of each of `people`, who are a Patient or a list of merged Patients."""
    known = {
        bytes([number]): [
            described(record) for record in (records if isinstance(records, list) else [records])
        ]
        for number, records in enumerate(people)
    }
    hits = grade(question_of(asked, NOW_MS).sought, known, {TRUSTED})
    return None if hits is None else [hits.get(patient) for patient in known]


ANNA, NUMBERED = person(), person(national="1")
ONE_PERSON = {
    "F6 number and birth date": (person("", sex="", national="1"), NUMBERED, "certain"),
    "F6 with the name": (NUMBERED, NUMBERED, "certain"),
    "F6 with an initial": (person("A./Berg", national="1"), NUMBERED, "certain"),
    "F6 known by her middle name": (person("Eva Anna/Berg", national="1"), NUMBERED, "certain"),
    "F6 another birth date": (person(born="1980-05-18", national="1"), NUMBERED, None),
    "F6 only the year is known": (NUMBERED, person(born="1980", national="1"), None),
    "F6 no birth date is known": (NUMBERED, person(born="", national="1"), None),
    "F6 another family name": (person("Anna/Holm", national="1"), NUMBERED, "possible"),
    "F6 another sex": (person(sex="male", national="1"), NUMBERED, None),
    "F6 her twin's number": (person("Lena/Berg", national="1"), NUMBERED, None),
    "F6 an untrusted number": (person("", policy="1"), person(policy="1"), None),
    "F6 an untrusted number and the name": (person(policy="1"), person(policy="1"), "probable"),
    "F7 name and birth date": (ANNA, NUMBERED, "probable"),
    "F7 folded": (person("ANNA/O'Bérg"), person("Anna/Oberg"), "probable"),
    "F7 spelled out": (person("Joerg/Mueller"), person("Jörg/Müller"), "probable"),
    "F7 no sex is asked": (person(sex="unknown"), ANNA, "probable"),
    "F7 a further name on one side": (ANNA, person("Anna Eva/Berg"), "probable"),
    "F7 a middle initial": (person("Anna E/Berg"), person("Anna Eva/Berg"), "probable"),
    "F7 under a merged ID": (ANNA, [person("Anna/Holm"), ANNA], "probable"),
    "F7 part of the given name": (person("Ann/Berg"), ANNA, None),
    "F7 a longer given name": (person("Annabel/Berg"), ANNA, None),
    "F7 only a further name": (ANNA, person("Eva Anna/Berg"), None),
    "F7 no given name is known": (ANNA, person("/Berg"), None),
    "F7 no family name is known": (ANNA, person("Anna/"), None),
    "F7 another family name": (ANNA, person("Anna/Holm"), None),
    "F7 another birth date": (ANNA, person(born="1980-05-18"), None),
    "F7 parts of two Patients": (ANNA, [person("Anna/Holm"), person("Eva/Berg")], None),
    "F7 the second of two names": (ANNA, named(["Babygirl"], ["Anna"]), "probable"),
    "F7 a further name of the second": (ANNA, named(["Eva"], ["Ida", "Anna"]), None),
    "F7 two words are one name": (person("Anna Eva/Berg"), named(["Anna Eva"]), "probable"),
    "F7 one name is two words": (named(["Anna-Eva"]), person("Anna Eva/Berg"), "probable"),
    "F7 two words before a further name": (
        person("Anna Eva/Berg"),
        named(["Anna Eva", "Ida"]),
        "probable",
    ),
    "F7 two words and a further name": (
        person("Anna Eva Ida/Berg"),
        named(["Anna Eva"]),
        "probable",
    ),
    "F7 one name before a further name": (
        named(["Anna Eva"]),
        person("Anna Eva Ida/Berg"),
        "probable",
    ),
    "F7 only the first word agrees": (person("Anna Ida/Berg"), named(["Anna Eva"]), None),
    "F8 other names after two words": (
        person("Anna Eva Lena/Berg"),
        named(["Anna Eva", "Ida"]),
        None,
    ),
    "F8 a nickname is no further name": (
        person("Anna Eva/Berg"),
        named(["Anna"], ["Nan"]),
        "probable",
    ),
    "F8 another sex": (person(sex="male"), ANNA, None),
    "F8 another sex when merged": (person(sex="male"), [person(sex=""), ANNA], None),
    "F8 another trusted number": (person(national="2"), NUMBERED, None),
    "F8 another untrusted number": (person(policy="2"), person(policy="1"), None),
    "F8 another number when merged": (person(national="2"), [ANNA, NUMBERED], None),
    "F8 a number of another system": (person(policy="2"), NUMBERED, "probable"),
    "F8 other further names": (person("Anna Eva/Berg"), person("Anna Ida/Berg"), None),
    "F8 one further name agrees": (
        person("Anna Eva Ida/Berg"),
        person("Anna Ida/Berg"),
        "probable",
    ),
}


@pytest.mark.parametrize(("asked", "known", "expected"), ONE_PERSON.values(), ids=ONE_PERSON)
def test_grade_of_one_person(asked, known, expected):
    assert graded(asked, known) == [expected]


POSSIBLE = "possible"
NEAR = {
    "a letter of the given name": ("Catherine/Cole", "Katherine/Cole", POSSIBLE),
    "a letter of each name": ("Catherine/Kole", "Katherine/Cole", POSSIBLE),
    "two letters swapped": ("Kathreine/Cole", "Katherine/Cole", POSSIBLE),
    "a letter missing": ("Katherin/Cole", "Katherine Ann/Cole", POSSIBLE),
    "two edits": ("Cathrine/Cole", "Katherine/Cole", None),
    "a short given name": ("Tim/Cole", "Tom/Cole", None),
    "a short family name": ("Katherine/Lee", "Katherine/Leed", None),
    "swapped": ("Cole/Katherine", "Katherine/Cole", POSSIBLE),
    "swapped and mistyped": ("Cole/Catherine", "Katherine/Cole", POSSIBLE),
    "one of two family names": ("Katherine/Cole", "Katherine/Cole Soto", POSSIBLE),
    "one of two with a hyphen": ("Katherine/Soto", "Katherine/Cole-Soto", POSSIBLE),
    "a suffix": ("Katherine/Cole Jr.", "Katherine/Cole", POSSIBLE),
    "one word of each": ("Katherine/Cole Ruiz", "Katherine/Cole Soto", None),
    "the start of a word": ("Katherine/Cole", "Katherine/Coleman", None),
    "a word and a typing error": ("Catherine/Cole", "Katherine/Cole Soto", None),
    "a twin": ("Caroline/Cole", "Katherine/Cole", None),
    "a twin's further name": ("Catherine Ida/Cole", "Katherine Eva/Cole", None),
}


@pytest.mark.parametrize(("asked", "known", "expected"), NEAR.values(), ids=NEAR)
def test_a_near_miss_is_possible_unless_something_else_differs(asked, known, expected):
    assert graded(person(asked), person(known)) == [expected]
    assert not expected or shares_a_name(*(described(person(it)).person for it in (asked, known)))
    for other in ({"sex": "male"}, {"born": "1980-05-18"}, {"policy": "2"}):
        assert graded(person(asked, policy="1"), person(known, **other)) == [None]


MAIDEN = {"name": [{"family": "Holm", "given": ["Anna"]}, {"use": "maiden", "family": "Berg"}]}
SEVERAL = {
    "a maiden name": (ANNA | MAIDEN, [ANNA], ["probable"]),
    "a near miss beside a hit": (ANNA, [person("Hanna/Berg"), ANNA], [None, "probable"]),
    "five near misses get no answer": (ANNA, 5 * [person("Hanna/Berg")], None),
    "an untrusted number": (person("Anna/Holm", policy="1"), [person(policy="1")], [None]),
    "F9 a certain hit is alone": (NUMBERED, [ANNA, NUMBERED], [None, "certain"]),
    "F9 even among many": (NUMBERED, [*5 * [ANNA], NUMBERED], [*5 * [None], "certain"]),
    "F9 two certain hits": (NUMBERED, [NUMBERED, NUMBERED, ANNA], 3 * [POSSIBLE]),
    "F9 two": (ANNA, 2 * [ANNA], 2 * [POSSIBLE]),
    "F9 four": (ANNA, 4 * [ANNA], 4 * [POSSIBLE]),
    "F9 five get no answer": (ANNA, 5 * [ANNA], None),
    "twins": (ANNA, [person("Lena/Berg"), ANNA], [None, "probable"]),
    "twins with similar names": (ANNA, [person("Annabel/Berg"), ANNA], [None, "probable"]),
    "twins with one first name": (
        ANNA,
        [person("Anna Eva/Berg"), person("Anna Ida/Berg")],
        2 * [POSSIBLE],
    ),
    "twins on one policy": (
        person(policy="1"),
        [person("Lena/Berg", policy="1"), person(policy="1")],
        [None, "probable"],
    ),
    "the number of a twin with the same middle name": (
        person("Lena Eva/Berg", national="1"),
        [person("Anna Eva/Berg", national="1"), person("Lena Eva/Berg")],
        2 * [POSSIBLE],
    ),
    "the number of a twin with the same first name": (
        person("Anna Ida/Berg", national="1"),
        [person("Anna Eva/Berg", national="1")],
        [POSSIBLE],
    ),
}


@pytest.mark.parametrize(("asked", "people", "expected"), SEVERAL.values(), ids=SEVERAL)
def test_grades_of_similar_people(asked, people, expected):
    assert graded(asked, *people) == expected


FORMER = {"system": TRUSTED, "value": "1", "use": "old"}
UNUSABLE = {
    "no birth date": person(born=""),
    "a month": person(born="1980-05"),
    "no such day": person(born="1980-02-30"),
    "no name": person(""),
    "no given name": person("/Berg"),
    "no family name": person("Anna/"),
    "a name without letters": person("-/Berg"),
    "no system": person("") | {"identifier": [{"value": "1"}]},
    "a former number": person("") | {"identifier": [FORMER]},
    "too many given names": person(" ".join("abcdefghijklmnopq") + "/Berg"),
    "too long": person("Anna/" + 5_000 * "x"),
    "invalid": ANNA | {"name": "Anna Berg"},
    "another type": {"resourceType": "Basic", "code": {"text": "Anna"}},
    "no resource": "Anna",
}


@pytest.mark.parametrize("resource", UNUSABLE.values(), ids=UNUSABLE)
def test_an_unusable_question_is_refused(resource):
    with pytest.raises(FhirProblem) as refused:
        question_of(resource, NOW_MS)
    assert refused.value.status == 422
    assert "Anna" not in json.dumps(refused.value.document())


def test_other_hospitals_get_only_what_they_compare():
    resource = NUMBERED | {"id": "7", "address": [{"city": "Lund"}]}
    resource["name"] = [NUMBERED["name"][0] | {"prefix": ["Dr."]}]
    resource["identifier"] = [NUMBERED["identifier"][0] | {"assigner": {"display": "Clinic"}}]
    assert json.loads(question_of(resource, NOW_MS).text) == NUMBERED


@pytest.mark.parametrize("names_max", [1, 4])
def test_a_long_question_keeps_its_first_usable_names_and_identifiers(names_max):
    names = [{"family": f"Berg{number}", "given": ["Anna"]} for number in range(50)]
    numbers = person(a="1", b="1", c="1", d="1", e="1")["identifier"]
    unusable = {"name": [{"text": "Anna"}, names[0]], "identifier": [FORMER, {"value": "1"}]}
    resource = ANNA | {
        "name": [*unusable["name"], *names],
        "identifier": [*unusable["identifier"], *numbers],
    }
    question = question_of(resource, NOW_MS, names_max)
    sent = json.loads(question.text)
    assert (sent["name"], sent["identifier"]) == (names[:names_max], numbers[:4])
    assert question.cut == (f"{names_max} of 50 names", "4 of 5 identifiers")
    assert not question_of(sent, NOW_MS, names_max).cut
    assert not question_of(ANNA | unusable, NOW_MS, names_max).cut


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        ("Grace/Okafor", "GRACE/Okafor", True),
        ("Grace/Okafor", "Grace Ada/Okafor", True),
        ("G/Okafor", "Grace/Okafor", True),
        ("/Okafor", "Grace/Okafor", True),
        ("Ada/Okafor", "Grace Ada/Okafor", True),
        ("Mary Ann/Okafor", "Maryann/Okafor", True),
        ("Grace/Okafur", "Grace/Okafor", True),
        ("Ana/Cole", "Ana/Cole Soto", True),
        ("Ana/Cole", "Ana/Soto", False),
        ("Emma Rose/Walsh", "Olivia Rose/Walsh", False),
        ("Claire M/Dubois", "Sophie M/Dubois", False),
        ("Sara A/Khan", "Aisha/Khan", False),
        ("Maria Jose/Reyes", "Maria Luisa/Reyes", False),
        ("Ann/Li", "Anna/Li", False),
        ("Jayden/Cole", "Kayden/Cole", False),
    ],
)
def test_two_hospitals_patients_may_be_one_person_but_not_twins(ours, theirs, expected):
    first, second = described(person(ours)), described(person(theirs))
    assert may_be_same(first, second) == may_be_same(second, first) == expected
    for other in ({"sex": "male"}, {"born": "1980-05-18"}):
        assert not may_be_same(first, described(person(theirs, **other)))
