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
  - Get started:
      - Overview: index.md
      - Patient records tutorial: tutorial.md
      - Supply chain tutorial: supply.md
      - python-api.md
  - Guides:
      - Operators: [operating.md, runbooks.md, clocks.md, hardening.md, membership.md, gateway.md, regions.md]
      - finding.md
      - transfers.md
      - Administrators: [keys.md, sign-in.md]
      - Integrators:
          - FHIR: [fhir.md, fhir-search.md, fhir-patients.md, fhir-apps.md, fhir-subscriptions.md, fhir-bulk.md]
          - hl7v2.md
          - hl7v2-mapping.md
          - hl7v2-sources.md
          - hospital-systems.md
          - inbox.md
          - epcis.md
          - outside-partners.md
          - recalls.md
          - patient-api.md
          - testing-on-medlock.md
      - Patients and staff: [web-app.md, pharmacy.md]
  - Concepts:
      - privacy.md
      - erasure.md
      - compliance.md
      - security.md
      - guarantees.md
      - supply-rules.md
      - compatibility.md
      - reliability.md
      - performance.md
      - glossary.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/errors.md
      - reference/actions.md
      - reference/state.md
      - reference/evidence.md
      - changelog.md
  - Internals:
      - ARCHITECTURE.md
      - contributing.md
      - consensus.md
      - ledger.md
      - simulator.md
      - seeded-bugs.md
      - Decision records: adr/index.md
