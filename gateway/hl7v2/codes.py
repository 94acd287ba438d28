"""Translates HL7 v2 code tables to FHIR codes, following HL7's v2-to-FHIR guide."""

from collections.abc import Collection
from typing import Final


def _table(**codes: str) -> dict[str, str]:
    """Builds a table from HL7 v2 codes to FHIR codes. Each keyword is a FHIR code, and its value
    lists the corresponding v2 codes, separated by spaces."""
    return {old: new.replace("_", "-") for new, olds in codes.items() for old in olds.split()}


TERMINOLOGY: Final = "http://terminology.hl7.org/CodeSystem/"
SYSTEMS: Final = {
    "CVX": "http://hl7.org/fhir/sid/cvx",
    "GTIN": "https://www.gs1.org/gtin",
    "I10": "http://hl7.org/fhir/sid/icd-10",
    "I10C": "http://hl7.org/fhir/sid/icd-10-cm",
    "I9": "http://hl7.org/fhir/sid/icd-9-cm",
    "I9C": "http://hl7.org/fhir/sid/icd-9-cm",
    "LN": "http://loinc.org",
    "MVX": "http://hl7.org/fhir/sid/mvx",
    "NDC": "http://hl7.org/fhir/sid/ndc",
    "RXNORM": "http://www.nlm.nih.gov/research/umls/rxnorm",
    "SCT": "http://snomed.info/sct",
    "UCUM": "http://unitsofmeasure.org",
    "WC": "http://www.whocc.no/atc",
}
"""The FHIR URI for each coding system name in HL7 v2 table 0396, and for GTINs."""
MEDIA_TYPES: Final = {
    "gif": "image/gif",
    "html": "text/html",
    "jpeg": "image/jpeg",
    "pdf": "application/pdf",
    "plain": "text/plain",
    "png": "image/png",
    "rtf": "application/rtf",
    "tiff": "image/tiff",
    "xml": "application/xml",
}
"""The media type for each subtype of embedded file in HL7 v2 table 0291."""

NUMBER_TYPES: Final = ("MR", "PI", "PT", "MRN", "")
SEXES: Final = _table(female="F", male="M", other="O A N", unknown="U")
NAME_USES: Final = _table(official="L", usual="D", maiden="M", nickname="N", old="BAD NOUSE")
ADDRESS_USES: Final = _table(home="H", work="B O", temp="C", old="BA")
YES_OR_NO: Final = {"Y": True, "N": False}

PATIENT_CLASSES: Final = _table(EMER="E", IMP="I", AMB="O", PRENC="P")
VISIT_STATUSES: Final = _table(
    in_progress="A01 A02 A04 A06 A07 A12 A13", finished="A03", planned="A05", cancelled="A11 A38"
)
"""The status of a visit after each type of HL7 v2 event. An update (A08) implies no status."""
ALLERGY_CATEGORIES: Final = _table(
    medication="DA", food="FA", environment="EA AA PA LA", biologic="BA"
)
ALLERGY_SEVERITIES: Final = _table(severe="SV", moderate="MO", mild="MI")
ALLERGY_VERIFICATIONS: Final = _table(confirmed="C", unconfirmed="U P S D", entered_in_error="E")
DIAGNOSIS_VERIFICATIONS: Final = _table(provisional="A W", confirmed="F")

REPORT_STATUSES: Final = _table(
    registered="O I S", partial="A R", preliminary="P", final="F", corrected="C M", cancelled="X"
)
RESULT_STATUSES: Final = _table(
    registered="I O",
    preliminary="P R S",
    final="F U V",
    amended="A B",
    corrected="C",
    cancelled="X N",
    entered_in_error="D W",
)
RESULT_CATEGORIES: Final = _table(
    laboratory="BG BLB CH CP HM IMM LAB MB MCB MYC OSL SP SR TX VR",
    imaging="CT CUS NMR NMS OUS RAD RUS RX VUS XRC",
    procedure="CTH EC EN PF",
)
"""The category of the results of each department (HL7 v2 table 0074)."""
INTERPRETATIONS: Final = ("L", "H", "LL", "HH", "<", ">", "N", "A", "AA", "S", "R", "I")
"""The abnormal result flags (HL7 v2 table 0078) that mean the same in FHIR."""
DOCUMENT_STATUSES: Final = _table(preliminary="DI DO IP IN PA", final="AU LA")
DOCUMENT_AVAILABILITIES: Final = _table(current="AV UN", superseded="OB", entered_in_error="CA")

VACCINATION_STATUSES: Final = _table(completed="CP PA", not_done="RE NA")
ORDER_CONTROLS: Final = _table(
    active="RL OE OR", cancelled="CA OC CR", stopped="DC OD DR RP RU", on_hold="HD OH HR"
)
IMPLIED_STATUSES: Final = _table(
    active="NW OK XO XX XR RO RE RF AF FU OF CH PA SN NA", unknown="SC"
)
"""The order control codes that change no status, and what each implies for an order without one."""
ORDER_STATUSES: Final = _table(
    active="A IP SC",
    completed="CM",
    cancelled="CA",
    stopped="DC RP",
    on_hold="HD",
    entered_in_error="ER",
)

_ACTIONS: Final = ("A", "D", "U", "X")
STATUS_FIELDS: Final[dict[str, dict[int, Collection[str]]]] = {
    "DG1": {21: _ACTIONS},
    "IAM": {6: _ACTIONS, 17: (*ALLERGY_VERIFICATIONS, "I")},
    "OBR": {25: REPORT_STATUSES},
    "OBX": {11: RESULT_STATUSES},
    "RXA": {20: VACCINATION_STATUSES, 21: _ACTIONS},
    "TXA": {17: DOCUMENT_STATUSES, 19: DOCUMENT_AVAILABILITIES},
}
"""For each segment, the fields that say whether its content is valid, and their known codes."""

_USUAL: Final = ("U", "L", "M", "N")
CONFIDENTIALITY: Final = {
    "MSH": (26, _USUAL),
    "ARV": (3, ("DEM", "LOC", "PID-7", "PID-17", "NO", "OI")),
    "PD1": (12, ("N",)),
    "PV2": (22, ("N",)),
    "DG1": (18, ("N",)),
    "ORC": (28, _USUAL),
    "TXA": (18, _USUAL),
}
"""For each segment, the position of its confidentiality field and the codes that mean "not
confidential". Any other code puts the data in the restricted category, like a security label."""
