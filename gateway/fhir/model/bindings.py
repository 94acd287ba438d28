"""Required bindings: elements whose code must come from a value set (FHIR R4 §4.1.3).

Media types and languages have no fixed list and are not checked.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from gateway.fhir.model.r4 import R4

_TERMINOLOGY: Final = "http://terminology.hl7.org/CodeSystem/"


def _codes(text: str) -> frozenset[str]:
    return frozenset(text.split())


_CURRENCIES: Final = _codes(
    "AED AFN ALL AMD ANG AOA ARS AUD AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BOV BRL BSD BTN "
    "BWP BYN BZD CAD CDF CHE CHF CHW CLF CLP CNY COP COU CRC CUC CUP CVE CZK DJF DKK DOP DZD EGP "
    "ERN ETB EUR FJD FKP GBP GEL GGP GHS GIP GMD GNF GTQ GYD HKD HNL HRK HTG HUF IDR ILS IMP INR "
    "IQD IRR ISK JEP JMD JOD JPY KES KGS KHR KMF KPW KRW KWD KYD KZT LAK LBP LKR LRD LSL LYD MAD "
    "MDL MGA MKD MMK MNT MOP MRU MUR MVR MWK MXN MXV MYR MZN NAD NGN NIO NOK NPR NZD OMR PAB PEN "
    "PGK PHP PKR PLN PYG QAR RON RSD RUB RWF SAR SBD SCR SDG SEK SGD SHP SLE SLL SOS SRD SSP STN "
    "SVC SYP SZL THB TJS TMT TND TOP TRY TTD TVD TWD TZS UAH UGX USD USN UYI UYU UZS VED VEF VES "
    "VND VUV WST XAF XAG XAU XBA XBB XBC XBD XCD XDR XOF XPD XPF XPT XSU XTS XUA XXX YER ZAR ZMW "
    "ZWL"
)
"""The ISO 4217 currency codes, which HL7's definitions refer to but do not list."""

_VALUE_SETS: Final = R4.value_sets | {"currencies": {"urn:iso:std:iso:4217": _CURRENCIES}}

CODINGS: Final[Mapping[tuple[str, str], Mapping[str, frozenset[str]]]] = {
    (kind, element): _VALUE_SETS[name]
    for kind, elements in R4.bindings.items()
    for element, name in elements.items()
    if all(_VALUE_SETS[name].values())
}
"""The valid codes per system, by (type, element). A CodeableConcept needs one valid coding."""

CODES: Final[Mapping[tuple[str, str], frozenset[str]]] = {
    place: frozenset().union(*systems.values()) for place, systems in CODINGS.items()
}
"""The valid codes of all systems, by (type, element), for elements of type `code`."""

SYSTEMS: Final[Mapping[tuple[str, str], tuple[str, frozenset[str]]]] = MappingProxyType(
    {
        ("Encounter", "class"): (
            _TERMINOLOGY + "v3-ActCode",
            _codes("AMB EMER FLD HH IMP ACUTE NONAC OBSENC PRENC SS VR"),
        ),
        ("EncounterClassHistory", "class"): (
            _TERMINOLOGY + "v3-ActCode",
            _codes("AMB EMER FLD HH IMP ACUTE NONAC OBSENC PRENC SS VR"),
        ),
    }
)
"""Extensible bindings (FHIR R4 §4.1.4) where a wrong code could mislead a clinician. A coding from
the given system must use one of the given codes; other systems are not checked."""
