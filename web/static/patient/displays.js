/** Hides what references say about other people's entries, and those that a proxy may not read. */

const WITHHELD = '<div xmlns="http://www.w3.org/1999/xhtml">This text is withheld.</div>';
const PLACEHOLDER = /^(?:\w+ that was not imported|More readings, which are not listed here)$/;
/** The resource types for people, places, drugs and catalogs, and the elements that name them. */
const NOT_CLINICAL = new Set(
  `CapabilityStatement CodeSystem DeviceDefinition Endpoint HealthcareService InsurancePlan Location
  Medication MedicationKnowledge Organization OrganizationAffiliation Patient PlanDefinition
  Practitioner PractitionerRole Questionnaire ResearchStudy Slot StructureDefinition Substance
  ValueSet actor additive additiveReference asserter assessor assigner associatedMedication
  authenticator author authorReference authority beneficiary careManager collector contributor
  costCenter coverageArea custodian definition deliverFrom deliverTo destination domain endpoint
  enterer entity expressedBy facility generalPractitioner healthcareService individual
  informationSource insurer interpreter issuer location locationReference managingEntity
  managingOrganization manufacturer medicationReference member network observer onBehalfOf operator
  orderer organization origin other owner participant participatingOrganization party patient payor
  performer performingOrganization policyHolder practitioner prescriber principalInvestigator
  productReference protocol providedBy provider publisher receiver recipient recorder referrer
  regulatoryAuthority reportedReference requester requestingOrganization requestor responsible
  responsibleParty resultsInterpreter sender serviceProvider site slot source sourcePatientInfo
  sponsor study subject subscriber substanceReference supplier usedReference verifiedWith
  who`.split(/\s+/),
);

/**
 * Returns whether a reference without a record ID may name a clinical entry.
 * @param {any} resource @param {string} element @param {any} reference
 */
function isUnidentified(resource, element, reference) {
  const url = reference.reference;
  let kind = /(?:^|\/)([A-Z][A-Za-z]+)$/.exec(reference.type)?.[1];
  if (typeof url === "string") {
    // Such a URL names a part of the same entry.
    if (resource.resourceType === "Bundle" || url.startsWith("#")) return false;
    kind = /(?:^|\/)([A-Z][A-Za-z]+)\/[^/]+(?:\/_history\/[^/]+)?$/.exec(url)?.[1] ?? kind;
  } else if (!kind && !reference.identifier) return false;
  return !NOT_CLINICAL.has(kind ?? element) && !PLACEHOLDER.test(reference.display);
}

/**
 * As in `client/displays.py`. Returns whether `resource` was changed.
 * @param {any} resource @param {(id: string) => boolean} isHidden
 * @param {boolean} isLimited Whether the reader may lack an entry that is named without its ID.
 */
export function hideDisplays(resource, isHidden, isLimited) {
  /** @type {[string, any][]} */
  const objects = [["", resource]];
  let hasHidden = false;
  for (const [element, object] of objects) {
    for (const [name, value] of Object.entries(object))
      if (value instanceof Object) objects.push([Array.isArray(object) ? element : name, value]);
    if (!(object.display || object._display)) continue;
    const id = /\/([0-9a-f]{64})(?:[/#]|$)/.exec(object.reference)?.[1];
    const mustHide = id ? isHidden(id) : isLimited && isUnidentified(resource, element, object);
    if (!mustHide) continue;
    delete object.display;
    delete object._display;
    hasHidden = true;
  }
  if (hasHidden) for (const [, object] of objects) if (object.div) object.div = WITHHELD;
  return hasHidden;
}
