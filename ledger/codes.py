"""Explanations for every code with which a transaction can fail: the cause and the remedy.

Results on the chain contain only the code and the field path.
"""

from collections.abc import Mapping
from typing import Final

from chain.errors import InvalidMessage, MedlockError, Rejected
from ledger.access.discovery_codes import DISCOVERY_REJECTIONS
from ledger.access.staff_codes import STAFF_CONSENT_REJECTIONS
from ledger.explanation import Explanation
from ledger.governance.codes import GOVERNANCE_REJECTIONS
from ledger.identity.recovery_codes import RECOVERY_REJECTIONS
from ledger.supply.codes import SUPPLY_REJECTIONS
from ledger.supply.view_codes import VIEW_CODES

_RECORDS_AND_CARE: Final[Mapping[str, Explanation]] = frozendict(
    {
        "access.basis_not_active": Explanation(
            "The consent, emergency or other basis that the access cites does not currently "
            "permit it.",
            (
                "Cite an active consent or emergency, or ask the patient for consent. GET "
                "/v1/patients/{id}/decision explains the decision."
            ),
        ),
        "access.consent_mismatch": Explanation(
            (
                "To approve an access request, the patient must cite an active consent that "
                "permits the requester. To deny it, they must cite none. A privacy officer "
                "approves a signed request with consent.grant alone."
            ),
            "Grant the consent first, either earlier or in the same transaction.",
        ),
        "access.decided_already": Explanation(
            "This request is already decided, or a signed request has replaced it.",
            "To change the outcome, revoke the consent or grant a new one.",
        ),
        "access.disputed_already": Explanation(
            "This access is already disputed.",
            "Wait for the privacy officer to resolve the dispute.",
        ),
        "access.exists": Explanation(
            "A request or an access with this id already exists.", "Generate a new random id."
        ),
        "access.local_log_broken": Explanation(
            (
                "A read from the organization's local log does not follow the last committed line "
                "of that log, or does not match its own hash."
            ),
            "Check whether the local log was modified, and commit all of its lines in order.",
        ),
        "access.not_deferrable": Explanation(
            "Only an organization's gateway can log a read after it has happened.",
            "Log the access on the chain before reading.",
        ),
        "access.not_disputed": Explanation("This access is not disputed.", "Check the access id."),
        "access.not_reader": Explanation(
            (
                "The sender cannot log an access for this reader. Only clinicians, services, "
                "apps, patients and proxies can read, and only a gateway can log another's access."
            ),
            "Send the transaction as the reader or as the gateway of the reader's organization.",
        ),
        "access.not_resolver": Explanation(
            (
                "Only a privacy officer (an auditor) of the patient's hospital or of a regulator "
                "can resolve a dispute. If that hospital made the access, an auditor of another "
                "hospital can resolve it."
            ),
            "Send the transaction as a privacy officer with that authority.",
        ),
        "access.reader_suspended": Explanation(
            "The reader is blocked, or the reader's organization is suspended.",
            "Ask an administrator to lift the block, or wait until the suspension ends.",
        ),
        "access.request_open": Explanation(
            "The organization already has an open access request to this patient.",
            "Wait until the patient answers that request or it expires.",
        ),
        "access.resolved_already": Explanation(
            "This dispute is already resolved.",
            "No action is needed. The resolution is shown with the access.",
        ),
        "access.sender_denied": Explanation(
            "The patient has denied access to the requester or their organization.",
            "Ask again only after the patient has revoked the denial.",
        ),
        "access.unknown": Explanation(
            "No access request or logged access has this id.",
            "Check the id. A logged access gets its final id only when it is committed.",
        ),
        "approval.key_not_valid": Explanation(
            "An approval was signed with a key that is not currently valid for its principal.",
            "Ask the principal to co-sign with a valid key.",
        ),
        "approval.missing": Explanation(
            (
                "The transaction must be co-signed by the owner of a new key, the proxy being "
                "appointed, or the privacy officer who approves an identity change."
            ),
            "Add an approval from that principal. For a new key, sign it with that key.",
        ),
        "approval.unknown_principal": Explanation(
            "An approval names a principal that is not enrolled.",
            "Remove the approval, or enroll the principal first.",
        ),
        "attachment.erased": Explanation(
            "The attachment was erased, and its hash cannot be used again.",
            "If you are still allowed to store the content, encrypt it again to get a new hash.",
        ),
        "careplan.exists": Explanation(
            "A care plan with this id already exists.",
            "Revise that plan, or generate a new random id.",
        ),
        "careplan.not_accepted": Explanation(
            (
                "Progress can be reported only after the patient has accepted the current "
                "version of the plan."
            ),
            "Wait for the patient to accept the plan.",
        ),
        "careplan.not_author": Explanation(
            "Only the organization that proposed a care plan can revise it.",
            "Propose a new plan instead.",
        ),
        "careplan.not_reader": Explanation(
            "The clinician may not read all of the organization's records about this patient.",
            "Ask a colleague whom the patient has not denied to propose or change the plan.",
        ),
        "careplan.unknown": Explanation(
            "No care plan has this id.", "Check the id, or propose the plan first."
        ),
        "careplan.version_out_of_order": Explanation(
            (
                "The version number is wrong. A revision must use the current version plus one, "
                "and a response must use the current version."
            ),
            "Fetch the current version, review the changes, and submit again.",
        ),
        "category.already_open": Explanation(
            "The author has already opened this category for this owner.",
            "Use the category's current epoch, or open a category with a new id.",
        ),
        "category.epoch_not_current": Explanation(
            "The content is encrypted under an epoch of the category key that has ended.",
            (
                "Fetch the current epoch, or start a new one if it has ended. Then encrypt the "
                "content with its key and submit again."
            ),
        ),
        "category.epoch_out_of_order": Explanation(
            "A new epoch must be the current epoch plus one.",
            "Fetch the current epoch and submit again.",
        ),
        "category.not_open": Explanation(
            "The author has not opened this category for this owner.",
            "Open the category with category.open first, either earlier or in the same "
            "transaction.",
        ),
        "category.not_service": Explanation(
            "Only an organization's gateway can open or rotate a patient's category.",
            "Write the record through the organization's gateway, which manages these keys.",
        ),
        "consent.exists": Explanation(
            "A consent with this id already exists.", "Generate a new random id."
        ),
        "consent.grantee_unknown": Explanation(
            "The grantee is not an organization, clinician or app of the consortium.",
            "Check the grantee, whose id is part of the consent id.",
        ),
        "consent.revoked_already": Explanation(
            "This consent is already revoked.", "No action is needed."
        ),
        "consent.standing_not_covered": Explanation(
            (
                "A standing key can be included only in a consent that permits access to its "
                "category."
            ),
            "Remove the key, or add its category to the consent.",
        ),
        "consent.too_many": Explanation(
            "The patient has reached the limit of active consents for this grantee.",
            "Revoke a consent that is no longer needed.",
        ),
        "consent.unknown": Explanation(
            "No consent has this id.", "Check the id, or grant the consent first."
        ),
        "emergency.beyond_summary": Explanation(
            "Break-glass access covers only the emergency summary, unless the parameter "
            "emergency_beyond_summary allows more.",
            "Open the emergency without specifying categories.",
        ),
        "emergency.closed_too_many": Explanation(
            "The clinician has closed too many of their colleagues' emergencies today.",
            "Ask the clinician who opened the emergency to close it, or let it expire.",
        ),
        "emergency.exists": Explanation(
            "An emergency with this id already exists.", "Generate a new random id."
        ),
        "emergency.not_ended": Explanation(
            "An emergency can be reviewed only after it has ended.",
            "Close the emergency, or wait until it expires.",
        ),
        "emergency.not_first": Explanation(
            "Opening an emergency must be the first action of its transaction.",
            "Open each emergency in a separate transaction.",
        ),
        "emergency.not_open": Explanation(
            "The emergency has already ended.", "No action is needed."
        ),
        "emergency.not_opener": Explanation(
            "Only the organization that opened an emergency can close it.",
            "Send the transaction as a clinician of that organization.",
        ),
        "emergency.not_reviewer": Explanation(
            (
                "Only a privacy officer (an auditor) of the patient's hospital or of a regulator "
                "can review an emergency. If that hospital opened it, an auditor of another "
                "hospital can review it."
            ),
            "Send the transaction as a privacy officer with that authority.",
        ),
        "emergency.not_treating": Explanation(
            "Only hospitals and clinics can open emergencies.",
            "Contact the patient's hospital, or ask the patient for consent.",
        ),
        "emergency.open_already": Explanation(
            "The organization already has an active emergency for this patient.",
            "Use the existing emergency.",
        ),
        "emergency.reviewed_already": Explanation(
            "This emergency has already been reviewed.",
            "No action is needed. The review is shown with the emergency.",
        ),
        "emergency.share_used": Explanation(
            "The clinician has reached the daily limit on emergencies.",
            "Ask a colleague to open the emergency. The count restarts at midnight UTC.",
        ),
        "emergency.too_many": Explanation(
            "The organization has reached the limit on emergencies until midnight UTC.",
            (
                "Call the patient's hospital. If a clinician's key was misused, block it, so that "
                "its cases no longer count. A vote can raise emergencies_max."
            ),
        ),
        "emergency.unknown": Explanation("No emergency has this id.", "Check the id."),
        "erasure.attested_already": Explanation(
            "The member has already attested this erasure.", "No action is needed."
        ),
        "erasure.exists": Explanation(
            "An erasure with this id already exists.", "Generate a new random id."
        ),
        "erasure.in_progress": Explanation(
            "An earlier erasure of this category has not finished yet.",
            "Approve the earlier erasure until it ends, and then approve this one.",
        ),
        "erasure.link_unsettled": Explanation(
            "This part of the erasure depends on a merge or join that is not final yet.",
            "Wait until the link is confirmed, its waiting period has ended, and no one proposes "
            "to undo it.",
        ),
        "erasure.not_approver": Explanation(
            (
                "Only an administrator or auditor of the patient's hospital or of a regulator "
                "can approve an erasure, and not the one who requested it. If staff made the "
                "request for a patient, it needs an auditor who signs with a wallet."
            ),
            "Send the transaction as a principal with that role.",
        ),
        "erasure.not_erased": Explanation(
            "A member can attest that it deleted the data only after the erasure's status is "
            '"erased".',
            "Wait until all approval steps have completed.",
        ),
        "erasure.not_own_records": Explanation(
            "An organization can erase only its own records, and must name each of them.",
            "Name the records, and sign as an administrator or privacy officer of their owner.",
        ),
        "erasure.not_party": Explanation(
            "Only the requester or the patient can withdraw an erasure. Only an administrator or "
            "auditor of the patient's hospital or of a regulator can decline it with a note.",
            "Send the transaction as one of them.",
        ),
        "erasure.not_pending": Explanation(
            "The erasure has ended, or has begun and can no longer be withdrawn or declined.",
            "Check the erasure's status. If it was refused, request it again after the retention "
            "period.",
        ),
        "erasure.not_requester": Explanation(
            "Only a clinician or administrator of the patient's hospital can request an erasure "
            "for a patient without keys.",
            "Have one of them request it, and a privacy officer approve it.",
        ),
        "erasure.not_storing": Explanation(
            "Only a member that runs a node can attest an erasure.",
            "Do nothing. A member without a node stores no attachments.",
        ),
        "erasure.on_hold": Explanation(
            "A legal hold protects this data from erasure.", "Wait until the legal hold is lifted."
        ),
        "erasure.patient_has_keys": Explanation(
            "Staff cannot request an erasure for a person who has keys under any of their ids.",
            "Ask the patient or their proxy to request it. If the keys are lost, recover them.",
        ),
        "erasure.retention_unmet": Explanation(
            "Some of the records are still within their retention period (retention_ms).",
            "Approve the erasure after the retention period, or decline it.",
        ),
        "erasure.too_many_categories": Explanation(
            (
                "Too many of this patient's categories have been revoked or erased to erase "
                "another one individually."
            ),
            "Request the erasure of all of the patient's data instead.",
        ),
        "erasure.unknown": Explanation("No erasure has this id.", "Check the id."),
        "erasure.void": Explanation(
            "The requester no longer decides about this data: a link or an appointment has ended,"
            " the requester was blocked, the patient has gained or lost keys, or a record is"
            " outside the proxy's categories.",
            "Decline the request. Whoever decides about the data now can make a new one.",
        ),
        "goal.exists": Explanation(
            "A report with this id already exists for this plan.", "Generate a new random id."
        ),
        "hold.exists": Explanation(
            "A legal hold with this id already exists.", "Generate a new random id."
        ),
        "hold.lifted_already": Explanation(
            "This legal hold has already been lifted.", "No action is needed."
        ),
        "hold.not_permitted": Explanation(
            (
                "Only an administrator or auditor of the patient's hospital or of a regulator "
                "can place a legal hold, except that any author can hold its own records. Only the "
                "organization that placed a hold or a regulator can lift it."
            ),
            "Send the transaction as a principal with that role.",
        ),
        "hold.too_many": Explanation(
            "The patient has the maximum number of active legal holds.",
            "Lift a legal hold that is no longer needed.",
        ),
        "hold.unknown": Explanation("No legal hold has this id.", "Check the id."),
        "key.granted_already": Explanation(
            "This epoch of the key has already been granted to this reader.",
            "Use the existing key grant.",
        ),
        "key.in_use": Explanation(
            "This principal or organization uses the new key or has used it before.",
            "Generate a new key.",
        ),
        "key.just_replaced": Explanation(
            (
                "An earlier transaction in the same block invalidated one of the sender's "
                "signing keys."
            ),
            "Sign again with a key that is still valid.",
        ),
        "key.leased": Explanation(
            (
                "This principal signs in through the organization's identity provider and has no "
                "permanent key to replace."
            ),
            "To end their access, run medlock principal block.",
        ),
        "custodians.changed": Explanation(
            "The shares do not match the organization's current key custodians or their coverage.",
            "Look up the custodians, and split the key again if they cover it.",
        ),
        "custodians.not_proposed": Explanation(
            "No valid proposal from the last 30 days names these custodians with this coverage.",
            "Have an administrator name them, and then approve them in the same order.",
        ),
        "custodians.not_two": Explanation(
            "Key custodians must be two different members, other than the one that names them.",
            "Name two other members. A network with fewer than three nodes cannot have custodians.",
        ),
        "custodians.same_holder": Explanation(
            "Through a handover, one member would have the keys of both custodians of a pair.",
            "Choose another member.",
        ),
        "custodians.unusable": Explanation(
            "A member that is suspended or has no node cannot be a key custodian.",
            "Name a member that runs a node with a gateway.",
        ),
        "share.not_held": Explanation(
            "The sender is not the custodian of this share, or the key was split again.",
            "Grant only the sender's own share of the key's current split.",
        ),
        "key.not_logged": Explanation(
            "The logged access does not cover this category and author.",
            "Grant only the keys that the access covers.",
        ),
        "key.not_permitted": Explanation(
            (
                "Principals can replace only their own keys. An administrator can also replace "
                "the keys of the organization and its staff, and block that staff."
            ),
            "Send the transaction as the principal or as an administrator.",
        ),
        "key.overlap_too_long": Explanation(
            "The overlap, during which the old key stays valid, is longer than the parameter "
            "key_overlap_ms_max.",
            "Choose a shorter overlap.",
        ),
        "key.too_many_overlapping": Explanation(
            "The principal already has the maximum number of valid signing keys.",
            "Wait until an old key expires, or choose an overlap of 0.",
        ),
        "key.unknown_epoch": Explanation(
            "The author has not opened this epoch of the category.",
            "Fetch the current epoch and submit again.",
        ),
        "lease.needs_wallet": Explanation(
            "This action cannot be signed with the short-lived key of a staff session.",
            "Ask a colleague of the same kind, such as an administrator, to sign with a wallet.",
        ),
        "lease.not_delegated": Explanation(
            "No administrator has allowed this service to sign in staff of this kind.",
            "Ask an administrator to run `medlock gateway allow-sign-in` for this kind of staff.",
        ),
        "lease.not_own_service": Explanation(
            "Only a service of the administrator's organization can sign in its staff.",
            "Specify the service that the organization's gateway uses.",
        ),
        "organization.rekey_too_soon": Explanation(
            "The organization replaced its key less than an hour ago.",
            "Try again when an hour has passed. Another administrator can correct the key once.",
        ),
        "owner.foreign": Explanation(
            (
                "Staff can write only about patients and their own organization, and patients "
                "only about themselves."
            ),
            "Check that the id starts with the right patient or organization.",
        ),
        "owner.not_permitted": Explanation(
            "An organization that does not treat patients needs the patient's permission to write "
            "about them.",
            "Ask the patient to give the organization a permission that covers treatment and this "
            "category.",
        ),
        "owner.unknown": Explanation(
            "No registered patient or organization has this id.",
            "Register the patient first, either earlier or in the same transaction.",
        ),
        "patient.merged_already": Explanation(
            "One of these patients has already been merged into another patient.",
            "Use the id of the patient they were merged into.",
        ),
        "patient.not_registrar": Explanation(
            "Only the gateway of a hospital or clinic can register patients.",
            "Ask the patient's hospital or clinic to register them.",
        ),
        "patient.not_sender": Explanation(
            "Only the patient or one of the patient's proxies can send this action.",
            "Send the transaction as the patient or a proxy.",
        ),
        "patient.same": Explanation(
            "A patient cannot be merged with or separated from themselves.",
            "Specify two different patients.",
        ),
        "patient.separated_already": Explanation(
            "A hospital has already recorded that these are two different people.",
            "If that was a mistake, merge these two patients directly.",
        ),
        "patient.too_many_links": Explanation(
            "A person can have at most 17 ids, of which 12 can be joined to a card, and an id can "
            "have at most 16 links.",
            "Check whether the existing links are correct.",
        ),
        "patient.unknown": Explanation(
            "No registered patient has this id.", "Check the id, or register the patient first."
        ),
        "principal.blocked": Explanation(
            "The principal was blocked by an administrator, or by a restore of its organization.",
            "Ask an administrator to run medlock principal unblock.",
        ),
        "principal.exists": Explanation(
            "A principal with this id already exists.", "Generate a new random id."
        ),
        "principal.id_reserved": Explanation(
            "This id is reserved for an organization or for a member card.",
            "Generate a new random id.",
        ),
        "principal.is_gateway": Explanation(
            "A gateway cannot be blocked, because all of its organization's care depends on it.",
            "If its key was stolen, run medlock principal rotate-key --gateway.",
        ),
        "principal.needs_new_key": Explanation(
            "The keys of a blocked wallet may be stolen, so they never become valid again.",
            "Run medlock wallet new --principal ID, and pass the new card with --card.",
        ),
        "principal.not_blocked": Explanation(
            "This principal is not blocked.", "Check the id with medlock principal list."
        ),
        "principal.not_service": Explanation(
            "Only a service is enrolled with purposes of use.", "Omit the purposes."
        ),
        "principal.own_block": Explanation(
            "Administrators cannot block themselves, so that an organization always keeps one.",
            "Ask another administrator. If there is none, enroll one first.",
        ),
        "principal.unknown": Explanation(
            "No principal has this id.", "Check the id, or enroll the principal first."
        ),
        "proxy.beyond_scope": Explanation(
            "The proxy's appointment does not cover this action or some of its categories.",
            "Use only categories that the appointment covers, or ask the patient to do it.",
        ),
        "proxy.not_appointed": Explanation(
            (
                "This proxy has no active appointment. It has expired, was revoked, has not "
                "started, or never existed."
            ),
            "Ask the patient to appoint the proxy.",
        ),
        "proxy.not_party": Explanation(
            "Only the patient or the proxy can end an appointment.",
            "Send the transaction as the patient or the proxy.",
        ),
        "proxy.patient_denied": Explanation(
            "The patient has refused this personally, and a proxy cannot override that.",
            "Ask the patient to change their decision.",
        ),
        "proxy.self_appointed": Explanation(
            "Patients cannot appoint themselves as proxies.", "Appoint someone else."
        ),
        "proxy.too_many_permissions": Explanation(
            "The proxy has already given the maximum number of permissions for this patient.",
            "Revoke a permission that is no longer needed.",
        ),
        "proxy.unknown": Explanation(
            "The proxy is not an existing patient or proxy, and no keys were provided.",
            "Check the id, or provide the new proxy's keys.",
        ),
        "reader.not_colleague": Explanation(
            "Only the reader's own organization can disclose the reader's name to the patient.",
            "Send the transaction as staff of that organization.",
        ),
        "record.exists": Explanation(
            "A record with this id already exists.",
            "Amend that record if it is yours, or generate a new random id.",
        ),
        "record.not_actor": Explanation(
            "The sender cannot write in this actor's name.",
            "Omit the actor. Only the gateway can name one, and only a clinician, device or "
            "service of its own organization.",
        ),
        "record.not_author": Explanation(
            (
                "Only the organization that wrote a record, or the patient for a self-report, "
                "can amend or retract it."
            ),
            "Ask the author, or add a new record.",
        ),
        "record.not_copied": Explanation(
            (
                "A record can be moved only after its author has copied all of its versions to a "
                "new record that is not the target of another move."
            ),
            "Write every version again under a new id, then move the record.",
        ),
        "record.not_reader": Explanation(
            "Only someone who may read a record for treatment can amend or retract it.",
            "Ask a clinician whom the patient has not denied to make the change.",
        ),
        "record.not_resealable": Explanation(
            "Only a version from before the record was restricted can be resealed, and only once.",
            "Amend the record into the restricted category first. Then name that category and the "
            "version's current ciphertext.",
        ),
        "record.restricted": Explanation(
            "The record is restricted, and a new version cannot lift that restriction.",
            "Write the version to the patient's restricted category.",
        ),
        "record.retracted": Explanation(
            "The record was retracted as entered in error and cannot be changed.",
            "Add a new record.",
        ),
        "record.unknown": Explanation(
            "No record has this id.", "Check the id, or add the record first."
        ),
        "record.version_out_of_order": Explanation(
            "A new version must be the current version plus one.",
            "Fetch the current version, review the changes, and submit again.",
        ),
        "scope.erased": Explanation(
            (
                "This data has been erased or is being erased, so it cannot be written, shared "
                "or read."
            ),
            "Write a new record. If all of the patient's data was erased, register them again.",
        ),
        "sender.wrong_kind": Explanation(
            "This kind of principal may not send this action.",
            "Sign as a kind of principal that the reference of ledger actions lists for it.",
        ),
        "service.wrong_purpose": Explanation(
            "The service is not enrolled for this purpose. Making changes requires TREAT.",
            "Name one of its purposes, or enroll another service with --purpose.",
        ),
        "validity.ended": Explanation(
            "The validity period is empty or has already ended.", "Choose a later end time."
        ),
        "validity.retroactive": Explanation(
            "The validity period starts in the past, and access cannot be granted retroactively.",
            "Omit the start time to start the period immediately.",
        ),
    }
)
"""Explanations for the rejection codes of the rules for patient records, consent and care."""

REJECTIONS: Final[Mapping[str, Explanation]] = frozendict(
    dict(
        sorted(
            {
                **_RECORDS_AND_CARE,
                **DISCOVERY_REJECTIONS,
                **GOVERNANCE_REJECTIONS,
                **RECOVERY_REJECTIONS,
                **STAFF_CONSENT_REJECTIONS,
                **SUPPLY_REJECTIONS,
                **VIEW_CODES,
            }.items()
        )
    )
)

INVALID: Final[Mapping[str, Explanation]] = frozendict(
    {
        "access.foreign_record": Explanation(
            (
                "An access can cover only records of the patient whose id is the prefix of the "
                "access id."
            ),
            "Log a separate access for each patient.",
        ),
        "access.unclear_basis": Explanation(
            "An access based on a consent or an emergency must cite its id, and any other access "
            "must cite none.",
            "Add or remove the id of the consent or emergency.",
        ),
        "access.unclear_target": Explanation(
            "An access must specify either records, or one category and its author.",
            "Specify the records or the category, but not both.",
        ),
        "action.empty_period": Explanation(
            "A period or range ends before it starts.", "Correct the start or the end."
        ),
        "action.not_in_order": Explanation(
            "A list that represents a set must have distinct values in ascending order.",
            "Sort the list and remove duplicates.",
        ),
        "address.malformed": Explanation(
            (
                "A node address must be HOST:PORT, where HOST is a DNS name, an IPv4 address or "
                "an IPv6 address in brackets, and PORT is from 1 to 65535."
            ),
            "Correct the address, for example node.example.org:7400 or [2001:db8::1]:7400.",
        ),
        "capture.no_parent": Explanation(
            "An event that packs, unpacks, attaches or detaches must name a parent.",
            "Add the parentID.",
        ),
        "capture.not_canonical": Explanation(
            (
                "An amount is not in canonical form: its mantissa has a trailing zero and its "
                "exponent is negative."
            ),
            "Remove trailing zeros and increase the exponent.",
        ),
        "capture.too_many_items": Explanation(
            "The event lists too many individual items.",
            "Split the event, or refer to the items' container instead.",
        ),
        "capture.unclear_action": Explanation(
            "Transformation events must not have an action, and all other events must have one.",
            "Add or remove the action.",
        ),
        "capture.unclear_declaration": Explanation(
            "An error declaration must have its own id.", "Generate a new id for the declaration."
        ),
        "capture.unclear_item": Explanation(
            (
                "An item name is not in canonical form. Packs are 01/GTIN/21/serial, lots are "
                "01/GTIN/10/lot, and the shared prefix (stem) of a group of items ends before "
                "their last slash."
            ),
            "Use the client library to build item names.",
        ),
        "capture.unfit_field": Explanation(
            "The event has a field that is not allowed for its type.",
            "Remove the field, or use another event type.",
        ),
        "card.altered": Explanation(
            "The member card has an invalid signature, so it was modified after signing.",
            "Ask the organization for its card.json again, and compare the fingerprint with them.",
        ),
        "card.not_for_restore": Explanation(
            "The member card was not created for a restore, or was created for another network.",
            "Ask the member to run medlock init --restore with this network's genesis file.",
        ),
        "card.not_signed": Explanation(
            "The member card does not have a signature for each of its signing keys.",
            "Use the card.json that medlock init created for the organization.",
        ),
        "card.not_staff": Explanation(
            "The member card lists a patient or a proxy.",
            "List only staff, devices and services. Register patients after the admission.",
        ),
        "card.too_many_principals": Explanation(
            "The member card lists more than eight principals.",
            "Enroll the others after the admission.",
        ),
        "certificate.malformed": Explanation(
            "The node's transport certificate does not match the template that all nodes use.",
            "Announce the node with medlock node announce, which creates a valid certificate.",
        ),
        "certificate.not_owned": Explanation(
            "A node's announcement is not signed for this member with the certificate's key.",
            "Announce the node's own certificate with medlock node announce.",
        ),
        "certificate.not_self_signed": Explanation(
            "The node's transport certificate is not signed by its own key.",
            "Announce the node with medlock node announce, which creates a valid certificate.",
        ),
        "codec.malformed": Explanation(
            "The data is not a format version followed by valid MessagePack.",
            "Encode the data with a Medlock client that uses the same format version.",
        ),
        "codec.not_canonical": Explanation(
            "The value is not in its canonical encoding.",
            "Use the shortest encoding for each value, and remove trailing bytes.",
        ),
        "codec.too_large": Explanation(
            "The encoded value exceeds the size limit for its type.",
            "Split the value, and put large content into an attachment.",
        ),
        "codec.version_unsupported": Explanation(
            "The format version is newer than this software version supports.",
            "Upgrade the node, or use the older format.",
        ),
        "codec.wrong_type": Explanation(
            "A field has the wrong type, length or number of elements.",
            "Correct the field named in the error.",
        ),
        "discovery.unclear_grades": Explanation(
            "An answer with several hits must grade them all as possible.",
            "Name a single certain or probable hit, or only possible ones.",
        ),
        "erasure.unclear_scope": Explanation(
            (
                "An erasure covers either one category, some of the patient's records, or all of "
                "the patient's data."
            ),
            "Specify a category or records, but not both.",
        ),
        "genesis.no_administrator": Explanation(
            "The member has no administrator.",
            "Use the card.json that medlock init created for the organization.",
        ),
        "genesis.repeated_principal": Explanation(
            "Two principals have the same id.", "Generate a new random id for one of them."
        ),
        "genesis.reserved_principal": Explanation(
            (
                "A principal in the genesis file has an id that is reserved as the owner id of "
                "an organization."
            ),
            "Generate a new random id for the principal.",
        ),
        "key.invalid_point": Explanation(
            (
                "A signing key is not a canonical Ed25519 key of prime order, or an encryption "
                "key is unusable."
            ),
            "Generate the key with a library for its algorithm, and send its suite and bytes.",
        ),
        "key.nothing_new": Explanation(
            "The rotation has neither a new signing key nor a new encryption key.",
            "Add at least one new key.",
        ),
        "key.unknown_suite": Explanation(
            "A key or signature uses an unknown suite.",
            "Start signing keys and signatures with the byte 1 (Ed25519), and use suite 2 "
            "(ML-KEM-768 with X25519) for encryption keys. For any other suite, upgrade Medlock.",
        ),
        "key.wrong_length": Explanation(
            "The length of an encryption key does not match its suite.",
            "Send the raw public key of that suite.",
        ),
        "organization.unclear_succession": Explanation(
            (
                "A proposal to remove a member must describe a loss if, and only if, it names no "
                "successor or declares keys lost. Lost keys require a successor."
            ),
            "Provide a successor, a loss, or both together with the lost keys.",
        ),
        "readiness.wrong_signature": Explanation(
            (
                "A node's readiness statement is not signed for this network with the key that "
                "it names."
            ),
            "Fetch the statement from the node again, and submit it unchanged.",
        ),
        "recall.unclear_counts": Explanation(
            "The acknowledgment reports more notified patients than identified patients.",
            "Count a patient as notified only if they are also counted as identified.",
        ),
        "rules.changed": Explanation(
            "A new rules version became active while the transaction was being checked.",
            "Submit the transaction again.",
        ),
        "rules.unknown_version": Explanation(
            "The chain requires a rules version that this software version does not include.",
            "Install the software version that the consortium agreed on.",
        ),
        "text.unclear": Explanation(
            (
                "The text has invisible characters or leading or trailing spaces, or is not in "
                "Unicode normalization form NFC."
            ),
            "Enter the text again without those characters.",
        ),
        "transaction.attachment_too_large": Explanation(
            "An attachment is larger than the parameter attachment_bytes_max.", "Split the content."
        ),
        "transaction.attachment_wrong": Explanation(
            "An attachment matches no hash and size in the transaction.",
            "Send the attachments that the transaction lists.",
        ),
        "transaction.expired": Explanation(
            "The transaction has expired: block time has reached valid_until_ms.",
            "Sign again with a later valid_until_ms. If you sent the transaction before, first "
            "check its status on a node whose latest block is from after the expiry.",
        ),
        "transaction.failed": Explanation(
            "The transaction hit a defect in Medlock, so the node dropped it.",
            (
                "Ask the node's operator to report the error in its log. After the defect is "
                "fixed, sign the transaction again."
            ),
        ),
        "transaction.not_owner": Explanation(
            "An attachment or a new id does not belong to the sender.",
            "Give it the sender's owner tag. Enroll only wallets made for your organization.",
        ),
        "transaction.repeated": Explanation(
            "The block contains the transaction twice.",
            "No action is needed. The transaction is executed only once.",
        ),
        "transaction.repeated_approval": Explanation(
            "Two approvals name the same principal.", "Keep one approval for each principal."
        ),
        "transaction.repeated_attachment": Explanation(
            "The transaction lists an attachment twice.", "List each attachment once."
        ),
        "transaction.shared_attachment": Explanation(
            "Another action uses the attachment of a handover, question, share or stored value.",
            "Give each action its own attachment.",
        ),
        "transaction.too_heavy": Explanation(
            "The actions can cause more state writes than the parameter transaction_weight_max "
            "allows.",
            "Split the transaction.",
        ),
        "transaction.too_large": Explanation(
            "The transaction is larger than the parameter transaction_bytes_max.",
            "Split the transaction.",
        ),
        "transaction.too_many_actions": Explanation(
            "The transaction has more actions than the parameter actions_max.",
            "Split the transaction.",
        ),
        "transaction.too_many_attachments": Explanation(
            "The transaction has more attachments than the parameter attachments_max.",
            "Split the transaction.",
        ),
        "transaction.unknown_sender": Explanation(
            "The sender is unknown or has no valid key.",
            "Check the id, or enroll or register the sender first.",
        ),
        "transaction.unlisted_attachment": Explanation(
            "An action references an attachment that the transaction does not list.",
            "List every attachment that the actions reference.",
        ),
        "transaction.unused_attachment": Explanation(
            "The transaction lists an attachment that no action references.",
            "Remove the attachment.",
        ),
        "transaction.valid_too_long": Explanation(
            "valid_until_ms is further ahead of block time than the parameter validity_ms_max "
            "allows.",
            "Sign again with an earlier valid_until_ms.",
        ),
        "transaction.wrong_approval": Explanation(
            "The signature of an approval is not valid for the key that it names.",
            "Ask the approver to sign exactly this sender, nonce and list of actions, for this "
            "network.",
        ),
    }
)
"""Explanations for the error codes that keep a transaction out of blocks, because it is malformed,
too large, expired or unsigned."""


def explanation_of(error: MedlockError) -> Explanation:
    """Returns the ledger's explanation of an invalid or rejected transaction, or the cause and the
    fix of any other error."""
    if isinstance(error, Rejected):
        return REJECTIONS.get(error.code, Explanation("the ledger's rules do not allow this", ""))
    if isinstance(error, InvalidMessage):
        return INVALID.get(error.code, Explanation("the message is invalid", ""))
    return Explanation(error.cause, error.fix)
