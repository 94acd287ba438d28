"""Explanations for the rejection codes of consent at the desk and of transfers."""

from collections.abc import Mapping
from typing import Final

from ledger.explanation import Explanation

STAFF_CONSENT_REJECTIONS: Final[Mapping[str, Explanation]] = {
    "consent.not_revoker": Explanation(
        "Staff can revoke only a transfer or a consent signed at the desk, and only at one of its "
        "two organizations.",
        "Ask the patient, or staff of one of those organizations, to revoke it.",
    ),
    "consent.too_long": Explanation(
        "A consent signed at the desk lasts at most 90 days, and a transfer at most transfer_days.",
        "Choose an earlier end, or omit it to get the longest time.",
    ),
    "consent.wrong_terms": Explanation(
        "A consent that staff record permits TREAT from now on, without other terms, and matches "
        "its signed request. A patient's own consent cites no request and has no reason.",
        "Remove the other terms. To approve a request, copy its patient, organization and end.",
    ),
    "desk.expired": Explanation(
        "The signed request was not decided within 30 days, or its period has ended.",
        "Ask the clinician to send a new request.",
    ),
    "desk.not_approver": Explanation(
        "Only a privacy officer of the patient's hospital or of a regulator can decide a signed "
        "request, and never one of the organization that sent it.",
        "Ask one of those officers.",
    ),
    "desk.not_requester": Explanation(
        "Only a clinician of a hospital or clinic other than the patient's can send a signed "
        "request.",
        "Sign as such a clinician, and name the patient's id at the hospital that has the record.",
    ),
    "desk.not_signed": Explanation(
        "The patient signed no form for this request, so staff cannot decide it.",
        "Wait for the patient's answer, or ask the clinician to send a signed request.",
    ),
    "desk.void": Explanation(
        "The clinician was blocked, or their organization suspended, after they sent the request.",
        "Decline it, and ask for a new request.",
    ),
    "desk.wrong_terms": Explanation(
        "A signed request is only for TREAT, names no categories, and needs a note.",
        "Remove other purposes and categories. Name the form and the ID document in the note.",
    ),
    "transfer.denied": Explanation(
        "The patient or a proxy has denied the clinician, their hospital or the receiver.",
        "Ask the patient for consent. In an emergency, the receiver can open the summary.",
    ),
    "transfer.disabled": Explanation(
        "The consortium does not allow transfers: its parameter transfer_days is 0.",
        "An administrator can start a vote with medlock consortium parameters propose "
        "transfer_days=14.",
    ),
    "transfer.not_hospital": Explanation(
        "Only a clinician of the hospital that registered this id can transfer the patient.",
        "Name the id under which your own hospital knows the patient.",
    ),
    "transfer.not_receiver": Explanation(
        "The receiver must be another hospital or clinic that is a member and not suspended.",
        "Choose another receiver.",
    ),
    "transfer.too_many": Explanation(
        "The clinician has reached the daily limit on transfers.",
        "Ask a colleague to transfer the patient. The count restarts at midnight UTC.",
    ),
}
