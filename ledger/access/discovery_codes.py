"""Explanations for the rejection codes of the rules for finding and hiding patients."""

from collections.abc import Mapping
from typing import Final

from ledger.explanation import Explanation

DISCOVERY_REJECTIONS: Final[Mapping[str, Explanation]] = frozendict(
    {
        "discovery.closed": Explanation(
            "The question has been closed, or is over a minute old and can no longer be answered.",
            "Ask again if the answer is still needed.",
        ),
        "discovery.exists": Explanation(
            "A question with this id already exists.", "Generate a new random id."
        ),
        "discovery.hidden_by_link": Explanation(
            "The patient would stay hidden, because a linked id is hidden too.",
            "Unhide that id with its own keys, such as those of the patient's card.",
        ),
        "discovery.may_not_unhide": Explanation(
            "Only the patient can unhide themselves. If they have no keys, a privacy officer of "
            "their hospital can, with a wallet.",
            "Send the transaction as the patient or as that privacy officer.",
        ),
        "discovery.not_administrator": Explanation(
            "Only a member's own administrator can turn finding patients on or off for it.",
            "Send the transaction as that administrator.",
        ),
        "discovery.not_askable": Explanation(
            "The member is the asker itself, is unknown or suspended, or has not turned on "
            "finding patients.",
            "Name only other members that are active and have turned it on.",
        ),
        "discovery.not_asker": Explanation(
            "Only the organization that asked a question can close it.", "Check the question's id."
        ),
        "discovery.not_awaited": Explanation(
            "The member was not asked this question, or has already answered it.",
            "Answer each question to the member once.",
        ),
        "discovery.not_clinician": Explanation(
            "Only a clinician, or a service that names its user, can ask other hospitals, through "
            "their own organization's gateway.",
            "Sign in as a clinician. As a service, send the header Medlock-User.",
        ),
        "discovery.not_findable": Explanation(
            "The member may not name this id in an answer to this question.",
            "Name only the member's own ids that are in use and findable by this clinician.",
        ),
        "discovery.not_hospital": Explanation(
            "Staff can hide only the patients of their own hospital.",
            "Ask the patient, or the hospital that registered them.",
        ),
        "discovery.not_treating": Explanation(
            "Only hospitals and clinics can take part in finding patients.",
            "No action is needed. Other members are always off.",
        ),
        "discovery.off": Explanation(
            "The organization has not turned on finding patients.",
            "Ask its administrator to run `medlock consortium organization discovery on`.",
        ),
        "discovery.share_used": Explanation(
            "The clinician has asked a tenth of discoveries_max questions for this purpose today.",
            "Ask a colleague, or wait until midnight UTC.",
        ),
        "discovery.too_many": Explanation(
            "The organization has asked discoveries_max questions for this purpose today.",
            "Wait until midnight UTC, or propose a higher discoveries_max.",
        ),
        "discovery.too_many_members": Explanation(
            "Outside an emergency, a question can go to at most three members.",
            "Name the one to three members that are likely to know the patient.",
        ),
        "discovery.unknown": Explanation("No question has this id.", "Check the id."),
        "discovery.wrong_purpose": Explanation(
            "Other hospitals can be asked only in order to treat the patient.",
            "Use the purpose TREAT. In an emergency, a clinician can use ETREAT.",
        ),
    }
)
