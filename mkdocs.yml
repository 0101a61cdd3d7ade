# `make docs` builds the site. docs/site/hooks.py collects its pages, and takes the navigation from docs/README.md.
site_name: Result Inbox
site_dir: build/site
use_directory_urls: false
strict: true
validation:
  anchors: warn
  absolute_links: warn
  unrecognized_links: warn
hooks: [docs/site/hooks.py]
not_in_nav: |
  /README.zh.md
  /tests/
extra_css: [docs/site/style.css]

theme:
  name: material
  font: false # the default fonts come from another host
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight, toc.follow]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences:
      relaxed_headers: true # tests read headers such as `json client`
  - sane_lists
  - toc:
      permalink: true
      toc_depth: 3
      # GitHub's anchors, so that the same links work in the repository.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            docstring_style: null
            filters: ["!^_"]
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true
            heading_level: 3
            line_length: 80
            show_root_full_path: false
