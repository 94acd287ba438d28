site_name: Medlock
site_description: A permissioned blockchain for healthcare.
strict: true
hooks: [docs/hooks.py]
exclude_docs: |
  hooks.py
  generated/
  __pycache__/
not_in_nav: adr/0*.md

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # The site loads nothing from other hosts.
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      primary: teal
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal

extra_css:
  - site.css

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }

nav:
  - Start:
      - Overview: index.md
      - concepts.md
      - tutorial.md
      - supply.md
      - glossary.md
  - Operate:
      - Set up:
          - install.md
          - operating.md
          - production.md
          - replicas.md
          - hardening.md
          - sizing.md
          - sign-in.md
      - Govern:
          - governance.md
          - membership.md
          - checkpoints.md
          - custodians.md
          - upgrades.md
          - compatibility.md
      - Run:
          - monitoring.md
          - backups.md
          - keys.md
          - gateway.md
          - indexes.md
          - object-store.md
          - regions.md
      - Recover:
          - outages.md
          - runbooks.md
          - clocks.md
          - disasters.md
          - lost-quorum.md
  - Integrate:
      - FHIR:
          - fhir.md
          - fhir-auth.md
          - fhir-writes.md
          - fhir-bundles.md
          - fhir-search.md
          - fhir-incomplete.md
          - fhir-documents.md
          - fhir-ledger.md
          - fhir-subscriptions.md
          - fhir-import.md
          - fhir-export.md
          - fhir-apps.md
          - fhir-errors.md
      - Patients and their records:
          - fhir-patients.md
          - fhir-merges.md
          - fhir-ownership.md
          - fhir-categories.md
          - fhir-restricted.md
          - fhir-erased.md
          - finding.md
          - transfers.md
          - transfer-tutorial.md
          - hospital-systems.md
          - inbox.md
      - HL7 v2:
          - hl7v2.md
          - hl7v2-patients.md
          - hl7v2-mapping.md
          - hl7v2-updates.md
          - hl7v2-results.md
          - hl7v2-order.md
          - hl7v2-sources.md
          - hl7v2-errors.md
      - Supply chain:
          - pharmacy.md
          - epcis.md
          - epcis-events.md
          - epcis-xml.md
          - epcis-queries.md
          - epcis-conformance.md
          - stock.md
          - outside-partners.md
          - recalls.md
          - fhir-recalls.md
      - Your own software:
          - python-api.md
          - patient-api.md
          - testing-on-medlock.md
          - test-network.md
  - Use and assess:
      - The web app:
          - web-app.md
          - web-patients.md
          - web-record.md
          - web-staff.md
          - web-supply.md
          - web-admin.md
      - Privacy:
          - privacy.md
          - safeguards.md
          - access-log.md
          - metadata.md
          - competitors.md
          - insiders.md
          - erasure.md
          - compliance.md
      - security.md
      - guarantees.md
      - reliability.md
      - performance.md
      - benchmarks.md
      - comparison.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/errors.md
      - reference/health.md
      - reference/fhir_types.md
      - reference/fhir_limits.md
      - reference/hl7v2.md
      - reference/supply_findings.md
      - reference/supply_holds.md
      - reference/database.md
      - reference/actions.md
      - reference/state.md
      - reference/evidence.md
      - reference/bugs.md
      - changelog.md
  - Internals:
      - ARCHITECTURE.md
      - code-map.md
      - code-terms.md
      - contributing.md
      - recipes.md
      - containment.md
      - speed.md
      - web-development.md
      - Protocol and rules:
          - consensus.md
          - execution.md
          - roles.md
          - ledger.md
          - supply-rules.md
      - Testing:
          - simulator.md
          - scenarios.md
          - simulator-api.md
          - seeded-bugs.md
          - protocol-tests.md
          - campaigns.md
      - Decision records: adr/index.md
