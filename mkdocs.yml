# The documentation site: `make docs` serves it, and `make site` builds it in dist/site.
# Zensical reads this file, after docs/site/build.py has prepared the pages in dist/site-source.
site_name: quorker
site_description: Background jobs for Python with no Redis, database or broker, and a deterministic simulation framework
docs_dir: dist/site-source/pages
site_dir: dist/site
use_directory_urls: false
extra_css: [site/style.css]

# With --strict, each warning fails the build.
validation:
  invalid_links: true
  invalid_link_anchors: true

theme:
  custom_dir: dist/site-source/theme
  font: false
  logo: site/logo.svg
  favicon: site/logo.svg
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: lucide/moon, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: lucide/sun, name: Switch to light mode }

markdown_extensions:
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # as on GitHub
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [app, core, sim, transport]
          options:
            extensions: [docs/site/public_api.py]
            preload_modules: [quorker_core]
            filters: ["!^_", "^__call__$"]
            members_order: source
            separate_signature: true
            line_length: 88
            show_signature_annotations: true
            signature_crossrefs: true
            show_overloads: false
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_labels: false
            show_symbol_type_heading: true
  - redirects:
      redirect_maps: # pages that a release had
        guide-testing.md: "testing.md"
        hosting.md: "topologies.md#hosting-requirements"
        private-parts.md: "private-apis.md"
        runtime-limits.md: "limits-and-locks.md#change-or-pause-a-limit-at-run-time"
        recipes/fan-out.md: "workflows.md#split-work-into-chunks-map-reduce"
        recipes/large-files.md: "large-values.md#process-large-files-and-uploads"

nav:
  - Start:
      - Overview: index.md
      - extras.md
      - Tutorial: tutorial.md
      - Concepts: concepts.md
      - Comparison: comparison.md
  - Guides:
      - tasks.md
      - arguments.md
      - large-values.md
      - workers.md
      - worker-processes.md
      - scheduling.md
      - workflows.md
      - steps.md
      - limits-and-locks.md
      - tenants.md
      - ordering.md
      - debounce.md
      - filters.md
      - testing.md
  - Frameworks:
      - django.md
      - django-sync-orm.md
      - frameworks.md
      - outbox.md
      - celery.md
      - dramatiq.md
  - Recipes:
      - recipes/idempotency.md
      - recipes/sentry.md
      - recipes/failure-alerts.md
      - recipes/sharding.md
  - Operations:
      - topologies.md
      - operations.md
      - history.md
      - dashboard.md
      - monitoring.md
      - troubleshooting.md
      - runbook.md
      - performance.md
      - Deployment:
          - docker.md
          - kubernetes.md
          - systemd.md
  - Reference:
      - cli.md
      - settings.md
      - limits.md
      - api.md
      - storage-api.md
      - guarantees.md
      - compatibility.md
      - glossary.md
      - project/CHANGELOG.md
      - Python API:
          - Overview: reference.md
          - reference/app.md
          - reference/tasks.md
          - reference/jobs.md
          - reference/workflows.md
          - reference/steps.md
          - reference/filters.md
          - reference/monitoring.md
          - reference/testing.md
          - reference/simulation.md
          - reference/machines.md
          - reference/notebooks.md
          - reference/frameworks.md
          - reference/errors.md
          - reference/types.md
  - Simulation:
      - Tutorial: simulation-tutorial.md
      - state-machines.md
      - choose-a-simulation.md
      - your-own-simulation.md
      - search.md
      - simulate-programs.md
      - simulate-applications.md
      - simulate-postgres.md
      - simulate-django.md
      - simulate-redis.md
      - simulated-drivers.md
      - program-rules.md
      - program-limits.md
      - simulate-protocols.md
      - bug-gallery.md
      - real-bugs.md
      - faults.md
      - scenarios.md
      - measure-a-run.md
      - simulation.md
      - pictures.md
      - playground.md
      - simulated-run.md
      - Notebooks:
          - Overview: project/notebooks/README.md
          - project/notebooks/1_an_election.ipynb.md
          - project/notebooks/2_a_partition.ipynb.md
          - project/notebooks/3_leases_and_clocks.ipynb.md
          - project/notebooks/4_a_disk_that_lies.ipynb.md
          - project/notebooks/5_searching_for_bugs.ipynb.md
          - project/notebooks/6_another_protocol.ipynb.md
          - project/notebooks/7_break_your_own_job.ipynb.md
          - project/notebooks/8_your_own_state_machine.ipynb.md
          - project/notebooks/9_plan_a_deployment.ipynb.md
          - project/notebooks/10_two_transactions.ipynb.md
  - Internals:
      - architecture.md
      - Read the source: reading-guide.md
      - how-quorker-is-tested.md
      - Real processes (jepsen_like): chaos.md
      - extend-the-simulator.md
